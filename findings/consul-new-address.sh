#!/usr/bin/env bash
# A Consul server that restarts with all of its data but a new address cannot rejoin for 30 s or
# more.
#
# Expected: it has its node id and its Raft log, so it serves again within seconds, as it does at
# its old address.
#
# Observed: with Consul 1.7.3 the other servers treat its name as a conflict with the dead member.
# Meanwhile they remove that
# member from the voters, so a cluster of three has two voters and tolerates no further failure.
#
# Impact: in a StatefulSet, a pod gets a new address whenever it moves with its volume. The server
# recovers slowly however
# quickly the storage fails over. To avoid this, give each pod a Service and advertise that address.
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
start() { # NAME ADDRESS
  consul agent -server -bootstrap-expect=3 -node="$1" -data-dir="$1" -bind="$2" -client="$2" -disable-host-node-id \
    -retry-interval=1s -retry-join=127.0.0.1 >>"$1.log" 2>&1 &
  disown
}
voters() { consul operator raft list-peers -stale | grep -c ' true '; }
start a 127.0.0.1
start b 127.0.0.2
start c 127.0.0.3
for _ in {1..120}; do consul kv put key value >/dev/null 2>&1 && break; sleep 1; done
for address in 127.0.0.3 127.0.0.4; do
  kill -KILL $!
  while kill -0 $! 2>/dev/null; do sleep 0.1; done
  start c $address
  SECONDS=0 least=3
  until consul kv get -http-addr=$address:8500 key >/dev/null 2>&1 || ((SECONDS > 180)); do
    now=$(voters) least=$((now < least ? now : least))
    sleep 0.5
  done
  echo "at $address: it serves after $SECONDS s; voters at the least: $least"
done
END
cat seen
awk '{ took[NR] = $6; voters[NR] = $NF } END { exit !(took[1] < 20 && voters[1] == 3 && took[2] >= 30 && voters[2] == 2) }' seen
