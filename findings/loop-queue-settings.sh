#!/usr/bin/env bash
# A loop device keeps some queue settings of its previous user, and resets others.
#
# Expected: `losetup --detach` resets the device, so that the next file starts with the defaults.
#
# Observed: the read-ahead and `nomerges` outlive the detachment, while `write_cache` is reset. Which
# settings survive depends on the kernel: on 7.3, "write through" does too, and drops the next user's flushes.
#
# Impact: a program's speed depends on the loop number that it happens to get. It has to set every value.
#
# Runs in User Mode Linux. Needs Debian's apt on amd64, gcc and kmod. Exits 1 if the behaviour has changed.
set -euo pipefail
version=6.1um4+b13
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# Without this library, the kernel does not boot on processors with AMX.
gcc -O2 -shared -fPIC -Wl,-z,now -o "$work/xstate.so" "$(dirname "$0")/../lab/src/machine/xstate.c"
cd "$work"
apt-get -o APT::Sandbox::User=root download user-mode-linux="$version" >/dev/null
dpkg-deb -x ./*.deb root
cat >init <<'INIT'
export PATH=/usr/sbin:/usr/bin:/sbin:/bin
mount -t proc proc /proc; mount -t sysfs sysfs /sys; mount -t tmpfs tmpfs /run
insmod "${0%/*}"/root/usr/lib/uml/modules/*/kernel/drivers/block/loop.ko
cd /sys/block/loop0/queue
truncate -s 1M /run/first /run/second
report() { echo "= $1: read_ahead_kb $(cat read_ahead_kb), nomerges $(cat nomerges), $(cat write_cache)"; }
losetup /dev/loop0 /run/first
report "a new device"
echo 8 >read_ahead_kb; echo 2 >nomerges; echo "write through" >write_cache
losetup --detach /dev/loop0; losetup /dev/loop0 /run/second
report "its next user"
echo o >/proc/sysrq-trigger; sleep 60
INIT
LD_PRELOAD=$work/xstate.so TMPDIR=/dev/shm setsid --wait \
  root/usr/bin/linux.uml mem=128M root=/dev/root rootfstype=hostfs ro quiet uml_dir="$work" \
  con=null con0=null,fd:1 init=/bin/sh -- "$work/init" </dev/null 2>&1 | tr -d '\r' >said || true

echo "user-mode-linux $version"
sed -n 's/^= //p' said
grep -qx "= its next user: read_ahead_kb 8, nomerges 2, write back" said
