#!/usr/bin/env bash
# rustic_core reports success for a backup from which a file is missing because it could not be read.
#
# Expected: `Repository::archive` returns an error or marks the snapshot as incomplete, as restic does with exit status 3.
#
# Observed: 0.13.0 only logs a warning, saves the snapshot without the file, and returns Ok. `restic check --read-data` finds nothing
# wrong. Without the error, restic 0.18.1 restores the same source exactly, although it has no fixed-size chunker of its own.
#
# Impact: a volume that is stored as segment files loses a segment to one transient read error, and all later data shift in the image.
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
use rustic_core::repofile::{Chunker, Metadata, Node, NodeType, SnapshotFile};
use rustic_core::*;
use std::io::{self, Cursor, Read};

struct Unreachable;

impl Read for Unreachable {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> { Err(io::ErrorKind::TimedOut.into()) }
}

struct Volume { failing: usize }

impl ReadSource for Volume {
    type Open = Box<dyn Read + Send>;
    type Iter = std::vec::IntoIter<RusticResult<ReadSourceEntry<Self::Open>>>;

    fn size(&self) -> RusticResult<Option<u64>> { Ok(None) }

    fn entries(&self) -> Self::Iter {
        let segment = |(index, bytes): (usize, &[u8])| {
            let meta = Metadata { size: bytes.len() as u64, mode: Some(0o600), ..Metadata::default() };
            let node = Node::new_node(index.to_string().as_ref(), NodeType::File, meta);
            let open: Self::Open = if index == self.failing { Box::new(Unreachable) } else { Box::new(Cursor::new(bytes.to_vec())) };
            Ok(ReadSourceEntry { path: format!("volume/{index}").into(), node, open: Some(open) })
        };
        Vec::from_iter(std::fs::read("image").unwrap().chunks(1 << 20).enumerate().map(segment)).into_iter()
    }
}

fn main() -> RusticResult<()> {
    for (name, failing) in [("healthy", usize::MAX), ("failing", 1)] {
        let backends = rustic_backend::BackendOptions::default().repository(name).to_backends()?;
        let mut config = ConfigOptions::default();
        (config.set_chunker, config.set_chunk_size) = (Some(Chunker::FixedSize), "64KiB".parse().ok());
        let repository = Repository::new(&Default::default(), &backends)?;
        let repository = repository.init(&Credentials::password("finding"), &Default::default(), &config)?.to_indexed_ids()?;
        repository.archive(&Default::default(), &Volume { failing }, SnapshotFile::default(), &["volume".into()])?;
        println!("{name}: archive returned Ok");
    }
    Ok(())
}
RUST
head -c 4M /dev/urandom >image
echo "rustic_core 0.13.0, $(env/bin/restic version)"
XDG_CACHE_HOME=$work/cache cargo run --quiet || exit 1
for name in healthy failing; do
  restic() { RESTIC_PASSWORD=finding env/bin/restic --no-cache -r $name "$@"; }
  restic check --read-data | tail -1
  restic restore --quiet latest --target $name.out
  echo "$name: restored segments" $(ls $name.out/volume)
done
cat healthy.out/volume/* | cmp - image
[ "$(ls failing.out/volume | xargs)" = "0 2 3" ]
