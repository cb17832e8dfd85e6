#!/usr/bin/env bash
# qemu-nbd over TCP is many times slower with two requests at a time than with one.
#
# Expected: a deeper queue gives at least as many reads per second, and TCP on loopback nearly as
# many as a Unix socket.
#
# Observed: with QEMU 7.2, 1,000 reads of 4 KiB take a tenth of a second at depth 1, and seconds at depth 2. All of them
# succeed. Over a Unix socket the depth makes no such difference.
#
# Impact: benchmarks that compare against QEMU. Above depth 1, its `quorum` driver over two TCP
# exports loses every comparison
# by a factor that has nothing to do with replication.
#
# Needs Debian 12 on amd64 with the libraries of qemu-utils, and user namespaces. Exits 1 if the behaviour has changed.
set -euo pipefail
version=1:7.2+dfsg-7+deb12u18+b3
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
apt-get -o APT::Sandbox::User=root download "qemu-utils=$version" libaio1=0.3.113-4 liburing2=2.3-3 >/dev/null
for package in *.deb; do dpkg-deb -x "$package" root; done
export LD_LIBRARY_PATH=$work/root/usr/lib/x86_64-linux-gnu PATH=$work/root/usr/bin:$PATH:/usr/sbin:/sbin

qemu-nbd --version | sed -n 1p
head -c 4M /dev/urandom >disk
# The servers are killed when their PID namespace ends.
unshare --map-root-user --net --pid --fork bash -e >times <<'END'
ip link set lo up
qemu-nbd --fork --persistent --read-only --format=raw --bind=127.0.0.1 "$PWD/disk"
qemu-nbd --fork --persistent --read-only --format=raw --socket="$PWD/socket" "$PWD/disk"
for uri in nbd://127.0.0.1 'nbd+unix:///?socket=socket'; do
  for depth in 1 2; do
    echo "${uri%%:*}, depth $depth: $(qemu-img bench -f raw -c 1000 -d $depth "$uri" | tail -1)"
  done
done
END
cat times
awk '{ took[NR] = $(NF - 1) } END { exit !(took[2] > 3 * took[1] && took[2] > 3 * took[4]) }' times
