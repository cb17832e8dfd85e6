#!/usr/bin/env bash
# Consul servers that restart with all of their data may report that an existing key does not exist.
#
# Expected: the leader serves a read without `?stale`, which at worst misses what another leader has
# just written. A key that
# was committed before the restart is returned, or the read fails because there is no leader.
#
# Observed: Consul 1.7.3 answers such reads as soon as it is elected, before it has replayed its
# log, with a 404 as for a key that
# was never written. A moment later the key is back. Reads with `?consistent` wait; `consul kv get` has no option for them.
#
# Impact: after the servers' volumes fail over, the first response looks as if the storage had lost
# committed data. A client
# that writes a default value when a key is missing overwrites the real value.
#
# Needs amd64, curl and user namespaces. Exits 1 if the behaviour has changed.
set -euo pipefail
build=consul-1.7.3-h375a9b1_0
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
curl --fail --silent --show-error --location --output package "https://conda.anaconda.org/conda-forge/linux-64/$build.tar.bz2"
echo "5c607f76479bf0f838ab7af294e2c8c8bc84cb7a0eb8f04ea86903642712a116  package" | sha256sum --check --quiet
tar -xjf package bin/consul
export PATH=$work/bin:$PATH:/usr/sbin:/sbin

consul version | sed -n 1p
# The servers are killed when their PID namespace ends.
unshare --map-root-user --net --pid --fork bash -e >seen <<'END'
ip link set lo up
start() {
  servers=()
  for n in 1 2 3; do
    consul agent -server -bootstrap-expect=3 -node=s$n -data-dir=s$n -bind=127.0.0.$n -client=127.0.0.$n -disable-host-node-id \
      -retry-interval=1s -retry-join=127.0.0.1 -hcl='performance { raft_multiplier = 1 }' >>s$n.log 2>&1 &
    servers+=($!)
    disown
  done
}
status() { # Twenty clients at once.
  curl --no-progress-meter --noproxy '*' --parallel --parallel-immediate --parallel-max 20 --output /dev/null \
    --write-out '%{http_code}\n' "$@" 2>/dev/null || true
}
read_until_found() { # SERVER MODE
  SECONDS=0
  until status "http://127.0.0.$1:8500/v1/kv/key?$2&try=[1-20]" | tee -a "$2.$round" | grep 200 >/dev/null; do
    ((SECONDS < 60))
  done
}
start
for _ in {1..120}; do consul kv put key value >/dev/null 2>&1 && break; sleep 1; done
# Give the servers a log to replay.
status --request PUT --data value 'http://127.0.0.1:8500/v1/kv/other/[1-6000]' >/dev/null
for round in {1..10}; do
  kill -KILL "${servers[@]}"
  while kill -0 "${servers[@]}" 2>/dev/null; do sleep 0.1; done
  start
  readers=()
  for n in 1 2 3; do
    for mode in default consistent; do
      read_until_found $n $mode &
      readers+=($!)
    done
  done
  for reader in "${readers[@]}"; do wait "$reader"; done
done
for mode in default consistent; do
  echo "$mode: no such key after $(grep -l 404 $mode.* | wc -l) of 10 restarts, and there again after each"
done
END
cat seen
awk '{ missed[NR] = $6 } END { exit !(missed[1] > 0 && missed[2] == 0) }' seen
