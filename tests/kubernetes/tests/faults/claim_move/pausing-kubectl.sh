#!/usr/bin/env bash
# Takes the place of $KUBECTL. A request whose arguments and input match $PAUSE_AT waits until the test unlocks a file.
input=$(cat)
if [[ "$* $input" =~ $PAUSE_AT && $* != *dry-run* ]]; then
  touch "$0.paused"
  flock "$0.lock" true
fi
exec "$KUBECTL" "$@" <<<"$input"
