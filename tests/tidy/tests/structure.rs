//! Structure inside a crate: no import cycles between files, layered folders, and few files that
//! write the fields of a struct.

use serde_json::Value;
use std::path::Path;
use tidy::{Crate, Imports, root, writers};

/// The sibling modules that a folder may import. A folder without a row may import all of them.
const FOLDERS: &[(&str, &str)] = &[
    ("cli/src/connection", "ca"),
    ("lab/src/disk", "clock daemons exec layout pool process"),
    ("lab/src/ledger", "journal"),
    ("lab/src/machine", "down exec layout"),
    ("replicator/control/src/raft", ""),
    ("replicator/control/src/events", "clock raft"),
    ("replicator/control/src/node", "config events raft status"),
    ("replicator/control/src/access", "clock config events node raft status"),
    ("replicator/control/src/reports", "clock config"),
    ("replicator/control/src/pools", "clock config convert events node raft reports status steps"),
    ("replicator/control/src/attach", "access clock convert events node pools reports status"),
    ("replicator/control/src/shares", "attach convert node status"),
    ("replicator/control/src/snapshots", "attach clock node reports shares status"),
    ("replicator/control/src/export", "attach node"),
    ("replicator/control/src/leader", "attach clock node reports snapshots status steps"),
    ("replicator/control/src/heartbeat", "access attach clock node pools reports"),
    ("replicator/control/src/recovery", "access clock heartbeat leader node pools reports status"),
    ("replicator/data/src/net", "command context grants owner"),
    ("replicator/data/src/volumes", "command context link meter net planted write_back_log"),
    ("replicator/engine/src/core", "api"),
    ("replicator/engine/src/foreground", "api core"),
    ("replicator/engine/src/jobs", "api core"),
    ("replicator/engine/src/jobs/check", ""),
    ("replicator/engine/src/jobs/resync", ""),
    ("replicator/engine/src/jobs/snapshot.rs", ""),
    ("replicator/engine/src/lifecycle", "api core"),
    ("replicator/engine/src/membership", "api core"),
    ("replicator/frontend/src/fuse", "lib"),
    ("replicator/frontend/src/nbd", "lib"),
    ("replicator/hostio/src/ring", "waker"),
    ("replicator/hostio/src/ublk", "devnode error module ring"),
    (
        "replicator/metadata/src/apply",
        "backup byte_ranges command constraints event failover group history index key loss migration node outcome placement share state table version words",
    ),
    (
        "replicator/metadata/src/driver",
        "apply codec command event generation outcome state storage timeline version",
    ),
    ("replicator/src/device", "config"),
    ("replicator/src/net", "config"),
    ("replicator/src/meta", ""),
    ("replicator/src/meta/wal", "error"),
    ("replicator/store/src/format", "error"),
    ("replicator/store/src/state", "format"),
    ("replicator/store/src/pool", "api error format slab state"),
    ("replicator/store/src/pool/journal", "io sync"),
    ("replicator/store/src/pool/space", "io"),
    ("replicator/store/src/pool/checksums", "io"),
    ("replicator/store/src/recovery", "api error format pool state"),
    ("replicator/store/src/service", "api error format pool slab state"),
    ("replicator/store/src/service/sessions", "op"),
];

/// Changing the meaning of a field means reading every file that writes it, so there must be few.
const MAX_WRITERS: usize = 3;

/// Every library, program and test program of the workspace.
fn crates() -> Vec<Crate> {
    let metadata = tidy::metadata();
    let top = Path::new(metadata["workspace_root"].as_str().unwrap());
    let packages = metadata["packages"].as_array().unwrap().iter();
    let targets = packages.flat_map(|package| package["targets"].as_array().unwrap());
    let load = |target: &Value| {
        let file = Path::new(target["src_path"].as_str().unwrap()).strip_prefix(top).unwrap();
        Crate::load(file, &|path| std::fs::read_to_string(top.join(path)).ok())
    };
    targets.map(load).collect()
}

/// The violations of the three rules in one crate, one line each.
fn violations(source: &Crate, folders: &[(&str, &str)]) -> Vec<String> {
    let imports = Imports::of(source);
    let cycles = imports.in_cycles().into_iter().map(|import| format!("in a cycle: {import}"));
    let forbidden =
        imports.against(folders).into_iter().map(|import| format!("not in FOLDERS: {import}"));
    let shared = writers(source).into_iter().filter(|(_, files)| files.len() > MAX_WRITERS);
    let shared = shared.map(|(name, files)| format!("too many writers: {name}: {files:?}"));
    cycles.chain(forbidden).chain(shared).collect()
}

/// One test for the three, since nearly all of its time goes into parsing.
#[test]
fn every_crate_keeps_the_rules() {
    let crates = crates();
    assert!(!crates.is_empty());
    let wrong: Vec<String> = crates.iter().flat_map(|source| violations(source, FOLDERS)).collect();
    assert!(wrong.is_empty(), "{}\nMove what is shared into a file of its own.", wrong.join("\n"));
}

/// After a folder is renamed, its old row would forbid nothing.
#[test]
fn the_table_names_only_existing_modules() {
    for (folder, allowed) in FOLDERS {
        let path = root().join(folder);
        assert!(path.exists(), "there is no {folder}");
        for name in allowed.split_whitespace() {
            let module = path.with_file_name(name);
            let there = module.exists() || module.with_extension("rs").exists();
            assert!(there, "there is no {name} beside {folder}");
        }
    }
}

fn example(files: &[(&str, &str)]) -> Crate {
    Crate::load(Path::new("lib.rs"), &|path| {
        files.iter().find(|(name, _)| Path::new(name) == path).map(|(_, text)| (*text).to_owned())
    })
}

#[test]
fn a_cycle_is_found_however_it_is_spelt() {
    let with = |c| {
        let files = [
            ("lib.rs", "mod a; mod b; pub use a::A as Exported; pub use b::*;"),
            ("a.rs", "pub struct A(crate::B);"),
            ("b/mod.rs", "mod c; use super::*; pub struct B(c::C);"),
            ("b/c.rs", &format!("pub struct C; {c}")),
        ];
        violations(&example(&files), &[])
    };
    for closing in [
        "use crate::a::A as _;",
        "use crate::Exported;",
        "use crate::a::{self}; fn f(_: a::A) {}",
        "use super::*; impl Exported {}",
        "pub use crate::a::A; fn f(_: A) {}",
        "fn f() { super::super::a::A::new(); }",
        "fn f() { select! { _ = crate::a::A::new() => {} } }",
        "mod inner { use crate::a::A; }",
    ] {
        let cycle = ["a.rs -> b/mod.rs: B", "b/c.rs -> a.rs: A", "b/mod.rs -> b/c.rs: C"];
        assert_eq!(with(closing), cycle.map(|import| format!("in a cycle: {import}")), "{closing}");
    }
    for harmless in [
        "pub use crate::a::A;",
        "use super::*; use other::Exported; fn f(_: Exported, _: Unknown) {}",
        "#[cfg(test)] mod tests { use crate::a::A; }",
        "/** See [`crate::a::A`]. */ fn f() {}",
    ] {
        assert_eq!(with(harmless), [""; 0], "{harmless}");
    }
}

#[test]
fn a_forbidden_import_is_found() {
    let source = example(&[
        ("lib.rs", "mod low; mod high;"),
        ("high.rs", "pub struct High;"),
        ("low/mod.rs", "mod deep; struct Low;"),
        ("low/deep.rs", "use super::Low; use crate::high::High;"),
    ]);
    assert_eq!(
        violations(&source, &[("low", "")]),
        ["not in FOLDERS: low/deep.rs -> high.rs: High"]
    );
    assert_eq!(violations(&source, &[("low", "other high")]), [""; 0]);
}

#[test]
fn a_fourth_writer_is_found() {
    let with = |d| {
        let shared = "mod a; mod b; mod c; mod d;
            struct S { n: u8, list: Vec<u8>, part: Part, parts: Vec<Part> }
            struct Part { n: u8 }
            struct Outer { all: BTreeMap<Part, S> }
            impl Outer { fn first(&mut self) -> Result<&mut S, Part> {} }";
        let writer = "impl crate::S { fn f(&mut self) { self.n = 1; } }";
        let d = format!("use crate::*; fn f(s: &mut S, outer: Outer) {{ {d} }}");
        let files = [
            ("lib.rs", shared),
            ("a.rs", writer),
            ("b.rs", writer),
            ("c.rs", writer),
            ("d.rs", &d),
        ];
        violations(&example(&files), &[]).concat()
    };
    for write in [
        "s.n += 1",
        "(s.n, _) = pair",
        "s.list[0] = 1",
        "s.list.last_mut()",
        "for n in &mut s.list {}",
        "s.parts.clear()",
        "s.part = other",
        "take(&mut s.parts)",
        "assert!(s.list.pop().is_some())",
        "unknown().list.clear()",
        "let it = outer.first()?; it.n = 1",
        "for it in outer.all.values_mut() { it.n = 1 }",
    ] {
        assert!(with(write).starts_with("too many writers: lib.rs: S: "), "{write}");
    }
    for other in ["s.n == 1", "s.list.len()", "s.part.n = 1", "s.part.clear()", "&mut s.parts[0]"] {
        assert_eq!(with(other), "", "{other}");
    }
}
