#!/usr/bin/env bash
# `restic unlock` ends the process whose pid is in a lock of the same host, unless that process is restic.
#
# Expected: it tests with signal 0 whether the owner of a lock still runs, which has no effect on the process.
#
# Observed: restic 0.18.1 sends SIGHUP, which restic itself ignores. Any other program ends, and the lock stays because its owner
# seemed to be running.
#
# Impact: another program that writes restic's locks is ended while it works, and so is an unrelated process that has got the pid of
# a killed restic, as after a restart. To avoid the former, write another host name into the lock.
#
# Needs amd64, curl, unzip, zstd and user namespaces. Exits 1 if the behaviour has changed.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
curl --fail --silent --show-error --location --output package https://conda.anaconda.org/conda-forge/linux-64/restic-0.18.1-ha8f183a_0.conda
echo "1e2d4fe6361205cc1e40282284fe616f504999368f5bed1a5791b670a63f451c  package" | sha256sum --check --quiet
unzip -p package 'pkg-*' | tar --zstd -x bin/restic
export PATH=$work/bin:$PATH:/usr/sbin:/sbin
export RESTIC_REPOSITORY=repository RESTIC_PASSWORD=finding RESTIC_CACHE_DIR=cache

restic version
restic init --quiet
mkfifo input
# In each new PID namespace, the first child gets pid 2. restic is killed when its namespace ends, and leaves its lock.
unshare --map-root-user --pid --fork bash -e <<'END'
restic backup --quiet --stdin <>input &
until ls repository/locks | grep -qx '[0-9a-f]*'; do sleep 0.1; done
END
unshare --map-root-user --pid --fork bash >seen 2>/dev/null <<'END'
env --default-signal=HUP sleep 20 &
restic unlock --quiet
wait $!
echo "status of the process with the lock's pid: $?; locks left: $(ls repository/locks | wc -l)"
END
cat seen
grep -q ': 129; locks left: 1$' seen
