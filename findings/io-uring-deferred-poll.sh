#!/usr/bin/env bash
# A thread that waits for an io_uring with poll(2) wakes milliseconds late if the ring has IORING_SETUP_DEFER_TASKRUN.
#
# Expected: the ring's descriptor becomes readable as soon as an operation can complete, or else not until the ring is entered.
#
# Observed: poll returns, but about 10 ms after the data have arrived. With IORING_SETUP_COOP_TASKRUN alone, or when the thread waits
# in io_uring_enter, it takes microseconds. Debian's Linux 6.12.117; 7.3.8 does the same.
#
# Impact: an event loop that polls its ring, for example to stay out of iowait before Linux 6.15, passes every functional test, and
# serves about a hundred requests a second at a queue depth of 1.
#
# Runs in QEMU, on a clock that counts instructions. Needs Debian's apt on amd64, gcc, cpio and qemu-system-x86.
# Exits 1 if the behaviour has changed.
set -euo pipefail
kernel=linux-image-6.12.117+deb13-cloud-amd64=6.12.117-1
liburing=liburing-dev=2.3-3
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir lists
printf 'deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian %s main\n' bookworm trixie >sources.list
own=(-qq -o "Dir::Etc::SourceList=$PWD/sources.list" -o Dir::Etc::SourceParts=- -o "Dir::State::Lists=$PWD/lists"
  -o Dir::State::status=/dev/null -o "Dir::Cache=$PWD" -o APT::Sandbox::User=root)
apt-get "${own[@]}" update
apt-get "${own[@]}" download "$kernel" "$liburing"
for package in ./*.deb; do dpkg-deb -x "$package" root; done

cat >init.c <<'C'
#include <liburing.h>
#include <poll.h>
#include <stdio.h>
#include <sys/reboot.h>
#include <unistd.h>
enum { READS = 10 };

static long microseconds(void) {
  struct timespec now;
  clock_gettime(CLOCK_MONOTONIC, &now);
  return now.tv_sec * 1000000 + now.tv_nsec / 1000;
}

static void measure(const char *name, unsigned flags, bool polls) {
  struct io_uring ring;
  int ends[2];
  long sent, delays = 0;
  if (io_uring_queue_init(8, &ring, flags) || pipe(ends)) return;
  if (fork() == 0) {
    for (int i = 0; i < READS; i++) {
      usleep(53000);
      sent = microseconds();
      write(ends[1], &sent, sizeof sent);
    }
    _exit(0);
  }
  for (int i = 0; i < READS; i++) {
    struct io_uring_cqe *completion;
    io_uring_prep_read(io_uring_get_sqe(&ring), ends[0], &sent, sizeof sent, 0);
    io_uring_submit(&ring);
    if (polls) poll(&(struct pollfd){ring.ring_fd, POLLIN}, 1, 1000);
    io_uring_wait_cqe(&ring, &completion);
    delays += microseconds() - sent;
    io_uring_cqe_seen(&ring, completion);
  }
  long mean = delays / READS;
  printf("= %s, %ld us: %s\n", name, mean, mean < 1000 ? "prompt" : mean < 50000 ? "late" : "timeout");
}

int main(void) {
  unsigned deferred = IORING_SETUP_SINGLE_ISSUER | IORING_SETUP_DEFER_TASKRUN;
  measure("DEFER_TASKRUN and io_uring_enter", deferred, false);
  measure("COOP_TASKRUN and poll", IORING_SETUP_COOP_TASKRUN, true);
  measure("DEFER_TASKRUN and poll", deferred, true);
  sleep(1);
  reboot(RB_AUTOBOOT);
}
C
gcc -static -D_GNU_SOURCE -Iroot/usr/include -o init init.c root/usr/lib/x86_64-linux-gnu/liburing.a
echo init | cpio --quiet -o -H newc >initrd
qemu-system-x86_64 -accel tcg -icount shift=0 -m 256 -nodefaults -display none -no-reboot -serial stdio -kernel root/boot/vmlinuz-* \
  -initrd initrd -append 'console=ttyS0 quiet panic=-1 cryptomgr.notests' </dev/null | tr -d '\r' >said

echo "$kernel $liburing"
sed -n 's/^= //p' said
[ "$(sed -n 's/^= .*: //p' said | xargs)" = "prompt prompt late" ] || { tail said; exit 1; }
