#!/usr/bin/env bash
# rustic_core's prune counts the packs that an interrupted backup has left, reports success, and never deletes them.
#
# Expected: one prune marks packs that no index lists, and the next deletes them once `keep_delete` has passed.
#
# Observed: 0.13.0 stores the marks only if it has to rewrite an index file anyway. In a repository with one index file and nothing
# else to prune, the packs survive every prune. restic 0.18.1 deletes them at once.
#
# Impact: a backup that fails because the target is full leaves just such packs, and pruning then frees nothing.
#
# Needs cargo and micromamba. Exits 1 if the behaviour has changed.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
micromamba create -q -y -p "$work/env" -c conda-forge --override-channels restic=0.18.1 >/dev/null
cargo init --quiet --vcs none --name finding
cargo add --quiet rustic_core@=0.13.0
cargo add --quiet rustic_backend@=0.7.0 --no-default-features
cat >src/main.rs <<'RUST'
use rustic_core::*;

fn main() -> RusticResult<()> {
    let backends = rustic_backend::BackendOptions::default().repository("repository").to_backends()?;
    let repository = Repository::new(&RepositoryOptions::default().no_cache(true), &backends)?.open(&Credentials::password("finding"))?;
    let mut options = PruneOptions::default();
    options.keep_delete = Default::default();
    for run in 1..=3 {
        let plan = repository.prune_plan(&options)?;
        let unindexed = plan.stats.packs_unref;
        repository.prune(&options, plan)?;
        println!("prune {run}: found {unindexed} unindexed packs, and returned Ok");
    }
    Ok(())
}
RUST
restic() { RESTIC_PASSWORD=finding env/bin/restic --quiet --no-cache -r "$@"; }
packs() { find repository/data -type f | wc -l; }
echo "rustic_core 0.13.0, $(env/bin/restic version)"
restic repository init
echo first | restic repository backup --stdin
needed=$(packs)
# A backup writes its packs first. This is the state just before it writes its index.
cp -r repository copy
head -c 4M /dev/urandom | restic copy backup --stdin
cp -ru copy/data repository/
before=$(packs)
cargo run --quiet
after=$(packs)
restic repository prune
echo "packs: $needed needed, $before at first, $after after rustic_core, $(packs) after restic"
[ "$before" -gt "$needed" ] && [ "$after" = "$before" ] && [ "$(packs)" = "$needed" ]
