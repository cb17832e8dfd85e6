#!/usr/bin/env bash
# Debian 12's mkfs.xfs rejects its own bundled profiles for older kernels.
#
# Expected: mkfs.xfs(8) recommends the files in /usr/share/xfsprogs/mkfs, such as lts_5.15.conf, for filesystems that older
# kernels have to mount: `mkfs.xfs -c options=…/lts_5.15.conf DEVICE`.
#
# Observed: xfsprogs 6.1.0 fails with "invalid config file option: [metadata]: nrext64=0" for each
# of them, because the option
# belongs in the [inode] section. No filesystem is created. The same options work on the command
# line.
#
# Impact: images that format volumes for nodes with different kernels. With a later xfsprogs (seen
# with 6.13), falling back to
# the defaults of mkfs.xfs creates filesystems with large extent counters, which kernel 5.15 does
# not support.
#
# Needs Debian's apt on amd64; no root, no mounts. Exits 1 if the behaviour has changed.
set -euo pipefail
version=6.1.0-1
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
apt-get -o APT::Sandbox::User=root download "xfsprogs=$version" libinih1=55-1 liburcu8=0.13.2-1 >/dev/null
for package in *.deb; do dpkg-deb -x "$package" root; done
export LD_LIBRARY_PATH=$work/root/usr/lib/x86_64-linux-gnu:$work/root/lib/x86_64-linux-gnu
mkfs=$work/root/sbin/mkfs.xfs
[ -x "$mkfs" ] || mkfs=$work/root/usr/sbin/mkfs.xfs

echo "xfsprogs $version"
truncate -s 300M disk
same=0
for profile in root/usr/share/xfsprogs/mkfs/lts_*.conf; do
  if "$mkfs" -q -f -c "options=$profile" disk > said 2>&1; then same=1; fi
  echo "${profile##*/}: $(head -1 said)"
  grep -q 'invalid config file option: \[metadata\]: nrext64=0' said || same=1
done
"$mkfs" -q -f -m bigtime=1,inobtcount=1,reflink=1,rmapbt=0 -i nrext64=0 disk
echo "the same on the command line: exit status 0"
exit $same
