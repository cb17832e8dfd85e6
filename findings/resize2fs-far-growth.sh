#!/usr/bin/env bash
# resize2fs damages a small ext4 filesystem when it expands it by a factor of more than 1024.
#
# Expected: mke2fs(8) says that it reserves space for *online* growth to 1024 times the initial size
# ("-E resize").
# Offline, resize2fs relocates blocks as needed, so any size should work, or it should refuse before
# it changes anything.
#
# Observed: e2fsprogs 1.47.0 and 1.47.2 start, fail with "Illegal doubly indirect block found", and
# leave a healthy filesystem
# "clean with errors". The kernel then also refuses to expand it until it has been checked. The same
# expansion works in two
# steps, or with "-E resize=" at mkfs time.
#
# Impact: a volume created with 64 MiB, as in tests and templates, and expanded to 100 GiB while it
# is not mounted.
#
# Needs Debian's apt on amd64; no root, no mounts. Exits 1 if the behaviour has changed.
set -euo pipefail
version=1.47.0-2+b2
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
apt-get -o APT::Sandbox::User=root download {e2fsprogs,libext2fs2,libcom-err2}="$version" >/dev/null
for package in *.deb; do dpkg-deb -x "$package" root; done
export LD_LIBRARY_PATH=$work/root/lib/x86_64-linux-gnu:$work/root/usr/lib/x86_64-linux-gnu
tool() { local name=$1; shift; "$work/root/sbin/$name" "$@"; }
state() { tool dumpe2fs -h disk 2>/dev/null | sed -n 's/^Filesystem state: *//p'; }

truncate -s 64M disk
tool mke2fs -q -t ext4 -b 4096 disk
before=$(state)
truncate -s 100G disk
status=0
tool resize2fs disk > said 2>&1 || status=$?
after=$(state)
truncate -s 64M second
tool mke2fs -q -t ext4 -b 4096 second
truncate -s 100G second
steps=0
{ tool resize2fs second 1G && tool resize2fs second; } > /dev/null 2>&1 || steps=$?

echo "e2fsprogs $version"
echo "before: $before"
sed 's/^/resize2fs: /' said
echo "exit status $status; after: $after; in two steps: exit status $steps"
[ "$before" = clean ] && [ "$status" -ne 0 ] && [ "$after" = "clean with errors" ] && [ "$steps" -eq 0 ]
