#!/usr/bin/env bash
# QEMU cannot open the export of a server that is built on the crate nbd, unless it asks for the name "rustnbd".
#
# Expected: `handshake` passes the requested name to its callback, so a callback that accepts every name serves every client.
#
# Observed: nbd 0.3.1 does not support NBD_OPT_GO. QEMU then looks for the name in the list of exports, which is always "rustnbd",
# and leaves without the callback being asked. libnbd asks for no list, and connects.
#
# Impact: a server that was tested with libnbd fails with qemu-img and QEMU, under the default name and under its own.
#
# Needs cargo, qemu-utils and libnbd-bin. Exits 1 if the behaviour has changed.
set -euo pipefail
work=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; rm -rf "$work"' EXIT
cd "$work"
cargo init --quiet --vcs none --name finding
cargo add --quiet nbd@=0.3.1
cat >src/main.rs <<'RUST'
fn main() -> std::io::Result<()> {
    for connection in std::os::unix::net::UnixListener::bind("socket")?.incoming() {
        let connection = connection?;
        let export = nbd::Export::<()> { size: 1 << 20, ..Default::default() };
        if nbd::server::handshake(&connection, |_name| Ok(export)).is_ok() {
            let _ = nbd::server::transmission(&connection, std::io::Cursor::new(vec![0; 1 << 20]));
        }
    }
    Ok(())
}
RUST
cargo build --quiet --target-dir target
target/debug/finding &
until [ -S socket ]; do sleep 0.1; done

echo "nbd 0.3.1, $(qemu-img --version | sed -n 1p)"
try() { if "$@" >/dev/null 2>&1; then echo opens; else echo fails; fi; }
{
  echo "libnbd, default name: $(try nbdinfo --size 'nbd+unix:///?socket=socket')"
  echo "QEMU, default name: $(try qemu-img info 'nbd+unix:///?socket=socket')"
  echo "QEMU, rustnbd: $(try qemu-img info 'nbd+unix:///rustnbd?socket=socket')"
} | tee seen
[ "$(awk '{ print $NF }' seen | xargs)" = "opens fails opens" ]
