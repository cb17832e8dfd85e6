#!/usr/bin/env bash
# Takes the place of $KUBECTL, and kills its caller after each change that it has not seen before. Repeating a command with it
# therefore interrupts that command once between any two of its changes.
input=$(cat)
"$KUBECTL" "$@" <<<"$input" || exit
[[ " $* " =~ \ (create|patch|delete|exec)\  && ! $* =~ dry-run|can-i ]] || exit 0
change=$(sed -E 's/"resourceVersion":"[0-9]+"//; s/holdfast-move-[0-9a-f]+//' <<<"$* $(grep -o '"kind":"[A-Za-z]*"' <<<"$input" | head -1)")
grep -qxF -- "$change" "$0.seen" 2>/dev/null && exit 0
echo "$change" >>"$0.seen"
kill -KILL "$PPID"
