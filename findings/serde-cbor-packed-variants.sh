#!/usr/bin/env bash
# The packed format of serde_cbor_2 numbers all enum variants except those with unnamed fields.
#
# Expected: `packed_format` is documented to replace the names of variants and fields with indexes, so renaming one is harmless.
#
# Observed: 0.13.0 still writes such a variant by name, and cannot read it after a rename. Adding `legacy_enums` numbers it too.
#
# Impact: in a stored log of commands, some variants depend on their position and others on their name.
#
# Needs cargo. Exits 1 if the behaviour has changed.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
cargo init --quiet --vcs none --name finding
cargo add --quiet serde_cbor_2@=0.13.0
cargo add --quiet serde@=1.0.229 --features derive
cat >src/main.rs <<'RUST'
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize)]
enum Before { Unit, Pair(u8, u8), Named { a: u8 }, Single(u8) }

#[derive(Debug, Deserialize)]
#[allow(dead_code)]
enum Renamed { A, B(u8, u8), C { b: u8 }, D(u8) }

fn main() {
    for legacy in [false, true] {
        for value in [Before::Unit, Before::Pair(7, 7), Before::Named { a: 7 }, Before::Single(7)] {
            let mut bytes = Vec::new();
            let packed = serde_cbor_2::Serializer::new(&mut bytes).packed_format();
            value.serialize(&mut if legacy { packed.legacy_enums() } else { packed }).unwrap();
            let read = serde_cbor_2::from_slice::<Renamed>(&bytes).map_err(|error| error.to_string());
            println!("legacy_enums {legacy}: {value:?} is {bytes:02x?}, read as {read:?}");
            assert_eq!(read.is_err(), !legacy && matches!(value, Before::Single(_) | Before::Pair(..)));
        }
    }
}
RUST
echo "serde_cbor_2 0.13.0"
cargo run --quiet --target-dir target || exit 1
