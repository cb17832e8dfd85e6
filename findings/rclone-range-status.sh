#!/usr/bin/env bash
# `rclone serve s3` answers a ranged read with the requested bytes, but with status 200.
#
# Expected: status 206, as from S3. In HTTP, 200 means that the range was ignored and the body is the whole object.
#
# Observed: rclone 1.73.3 sends 200, a Content-Range header, and only the bytes of the range.
#
# Impact: a client that trusts the status takes a part for the whole. object_store refuses the answer, so everything that it writes
# succeeds, and only a later ranged read fails.
#
# Needs amd64, curl, unzip, zstd and user namespaces. Exits 1 if the behaviour has changed.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
curl --fail --silent --show-error --location --output package https://conda.anaconda.org/conda-forge/linux-64/rclone-1.73.3-h519d9b9_0.conda
echo "62d4238a154f04d6c925a80912dc4c7622e7366c8395f6ed819466c99c778dd1  package" | sha256sum --check --quiet
unzip -p package 'pkg-*' | tar --zstd -x bin/rclone
export PATH=$work/bin:$PATH:/usr/sbin:/sbin

rclone version | sed -n 1p
mkdir -p data/bucket
printf 0123456789 >data/bucket/object
# The server is killed when its PID namespace ends.
unshare --map-root-user --net --pid --fork bash -e >seen <<'END'
ip link set lo up
env -u AWS_CA_BUNDLE rclone serve s3 --config /dev/null --addr 127.0.0.1:9000 data 2>log &
curl --silent --noproxy '*' --retry 30 --retry-delay 1 --retry-connrefused --range 2-4 \
  --write-out ', status %{http_code}, Content-Range: %header{content-range}\n' http://127.0.0.1:9000/bucket/object
END
echo "bytes 2-4 of 0123456789: $(cat seen)"
grep -qx '234, status 200, Content-Range: bytes 2-4/10' seen
