# The program of the pods of `holdfast claim move`.
#   bash copy.sh measure OLD              prints the bytes in use and the number of files
#   bash copy.sh provision OLD            does nothing, and says so with exit status 5
#   bash copy.sh copy OLD NEW STATE       makes NEW equal to OLD
# OLD and NEW are both directories or both block devices. STATE is an empty directory.
#
# `copy` does what it can while OLD is in use, and prints `ready`. Once the file STATE/stopped exists, it copies the rest and verifies
# the result. Exit status 0 means that NEW is complete and durable, and 3 that another attempt would fail as well.
set -euo pipefail
export LC_ALL=C
task=$1 old=$2 new=${3:-} state=${4:-}

# SELinux labels belong to the mount, and the other system attributes to the filesystem.
options=(--archive --hard-links --acls --xattrs --sparse --numeric-ids --inplace --no-whole-file --delete-before
  '--filter=-x system.*' '--filter=-x security.selinux')
# A pod that nobody tells to go on must not keep the volumes attached for ever.
idle_seconds=900

fail() {
  echo "$*"
  exit 3
}

is_stopped() { [ -e "$state/stopped" ]; }

await_stop() {
  local deadline=$((SECONDS + idle_seconds))
  is_stopped || echo ready
  until is_stopped; do
    ((SECONDS < deadline)) || { echo "the application was not stopped within $idle_seconds s"; exit 4; }
    sleep 0.1
  done
}

# Runs a command that rewrites one line of progress, and prints that line every 5 s.
with_progress() { # TITLE COMMAND...
  local status=0 printer
  echo "$1"
  while sleep 5 >/dev/null 2>&1; do
    echo "$1:" $(tail -c 200 "$state/progress" | tr '\r' '\n' | tail -1 | sed 's/(xfr.*//')
  done &
  printer=$!
  "${@:2}" >"$state/progress" || status=$?
  kill "$printer"
  return "$status"
}

# The lists below are sorted, and their entries end with NUL.

# The inode, the change time and the path of each file. A program can set the modification time, but not the change time.
list_files() { (cd "$old" && find . -type f -printf '%i %C@ %p\0') | sort -z; }
paths() { cut -z -d ' ' -f 3- | sort -z; }
checksums() { (cd "$1" && xargs -0 -r cksum -z <"$state/unverified" 2>/dev/null || true) | sort -z; }

copy_tree() { # TITLE
  local status=0
  with_progress "$1" rsync "${options[@]}" --info=progress2 --outbuf=N "$old/" "$new/" 2>"$state/errors" || status=$?
  # 23 and 24 mean that some files were left out, which is normal while they change.
  if ((status == 0)) || { ((status == 23 || status == 24)) && ! "$is_last"; }; then return; fi
  fail "rsync ended with status $status: $(head -2 "$state/errors" | tr '\n' ' ')"
}

# Reads the unverified files on both sides, and keeps those in the list that differ or cannot be read.
compare_contents() {
  echo "comparing the contents"
  checksums "$old" >"$state/old" &
  checksums "$new" >"$state/new"
  wait $!
  comm -z -12 "$state/old" "$state/new" | paths | comm -z -13 - "$state/unverified" >"$state/differing"
  mv "$state/differing" "$state/unverified"
}

# Invariant between rounds: a file that is still as `listed` says, and is not `unverified`, has the same contents on both sides.
round() { # TITLE
  # A mapped page changes the file's times only when it turns dirty, so all pages are cleaned first.
  sync -f "$old"
  list_files >"$state/current" || ! "$is_last" || fail "the old volume cannot be listed"
  # Whatever is written after the comparison must get another change time, also where that has a resolution of 2 s.
  "$is_last" || sleep 2
  comm -z -23 "$state/current" "$state/listed" | paths | sort -zu - "$state/unverified" >"$state/suspects"
  paths <"$state/current" | comm -z -12 - "$state/suspects" >"$state/unverified"
  mv "$state/current" "$state/listed"
  # rsync does not separate names that are no longer linked. Removing a link changes the change time of the other names.
  (cd "$new" && find -files0-from "$state/unverified" -maxdepth 0 -type f -links +1 -delete 2>/dev/null || true)
  copy_tree "$1"
  compare_contents
}

count_inodes() { find "$1" -type f -printf '%D %i\n' | sort -u | wc -l; }
sparse_files() { (cd "$1" && find . -type f -size +1M -printf '%S %p\0') | sed -zEn "s/^($2) //p" | sort -z; }

verify_metadata() {
  local differences filled
  echo "comparing owners, modes, times, links and attributes"
  differences=$(rsync "${options[@]}" --dry-run --itemize-changes "$old/" "$new/" 2>&1) || fail "rsync cannot compare: ${differences:0:300}"
  [ -z "$differences" ] || fail "the new volume cannot store the same metadata: $(head -3 <<<"$differences" | tr '\n' ' ')"
  # rsync has seen that linked names are linked in the copy. With as many inodes, no others are.
  [ "$(count_inodes "$old")" = "$(count_inodes "$new")" ] || fail "the new volume has other hard links than the old one"
  # Less than half allocated before, and fully now. A compressed file looks the same, so this is no failure.
  filled=$(comm -z -12 <(sparse_files "$old" '0|0\.[0-4][0-9]*|[0-9.]+e-[0-9]+') <(sparse_files "$new" '[1-9][0-9.]*') | tr -cd '\0' | wc -c)
  ((filled == 0)) || echo "warning: $filled files that were sparse or compressed take their full size on the new volume"
}

copy_files() {
  is_last=false
  touch "$state/listed" "$state/unverified"
  is_stopped || round "copying all files"
  is_stopped || round "copying what has changed meanwhile"
  sync -f "$new"
  await_stop

  is_last=true
  # An NFS client would otherwise report for up to a minute what it saw in the last round.
  find "$old" -exec stat --cached=never -c %Z {} + >/dev/null || fail "the old volume cannot be listed"
  round "copying the rest"
  # rsync skips a file whose size and modification time are unchanged.
  if [ -s "$state/unverified" ]; then
    (cd "$new" && xargs -0 rm -f <"$state/unverified")
    copy_tree "copying the files that still differ"
    compare_contents
  fi
  [ ! -s "$state/unverified" ] || fail "the copy of $(head -z -n 1 "$state/unverified" | tr -d '\0') differs, or cannot be read"
  verify_metadata
  sync -f "$new"
}

read_device() { dd if="$1" bs=1M iflag=direct,count_bytes count="$size" status=none; }
write_device() { dd if="$old" of="$new" bs=1M iflag=direct oflag=direct conv="$1" status=progress 2>&1; }

# Nothing records which blocks of a device change, so a copy in advance would save no reading.
copy_device() {
  local conversion
  size=$(blockdev --getsize64 "$old")
  ((size <= $(blockdev --getsize64 "$new"))) || fail "the new device is smaller than the old one, which has $size bytes"
  await_stop
  # Skipping zeros keeps the new volume thin, but not every new volume reads as zeros.
  for conversion in fsync,sparse fsync; do
    with_progress "copying the device" write_device "$conversion" || fail "dd has failed: $(grep -a -m 1 -o 'dd:.*' "$state/progress")"
    echo "comparing the devices"
    if cmp --silent <(read_device "$old") <(read_device "$new"); then return; fi
  done
  fail "the new device does not read back what was written"
}

measure() {
  if [ -b "$old" ]; then
    echo "$(blockdev --getsize64 "$old") 0"
  else
    # Files may vanish meanwhile.
    echo "$(du -s -B1 "$old" 2>/dev/null | cut -f1) $(find "$old" -printf . 2>/dev/null | wc -c)"
  fi
}

case $task in
  measure) measure ;;
  provision) exit 5 ;;
  copy) if [ -b "$old" ]; then copy_device; else copy_files; fi ;;
esac
