//! Source files: their length, where unsafe code may be, and which calls are banned.

use std::fs;
use std::path::PathBuf;
use tidy::{files, report, root};

/// A longer file should be split by topic.
const MAX_LINES: usize = 700;

/// Markers of unfinished work and debugging leftovers.
const BANNED: &[&str] = &["todo!(", "unimplemented!(", "FIXME", "XXX", "dbg!(", "#[ignore]"];

/// Crates that must be deterministic: no clock, thread, file, socket or hash order, tests included.
const PURE: &[&str] = &["types", "wire", "metadata", "store", "engine", "policy"];
const NOT_IN_PURE: &[&str] = &[
    "std::time::Instant",
    "SystemTime",
    "std::thread::spawn",
    "thread::sleep",
    "std::net::TcpStream",
    "std::fs::",
    "HashMap",
    "HashSet",
];

#[test]
fn no_file_is_too_long() {
    let long = |(path, text): &(PathBuf, String)| {
        let lines = text.lines().count();
        (lines > MAX_LINES).then(|| format!("{}: {lines} lines", path.display()))
    };
    report(&files(&[".rs", ".proto"]).iter().filter_map(long).collect::<Vec<_>>());
}

/// A seed of the simulator would not replay with these. tokio's timers and tasks need no rule, because
/// they panic there.
#[test]
fn the_control_plane_uses_no_real_clock_and_no_randomness() {
    let forbidden = [
        "std::time::Instant",
        "tokio::time",
        "SystemTime::now",
        "hostio::clock::boottime",
        "hostio::clock::un",
        "new_v4",
        "HashMap",
        "HashSet",
        "::fs::",
    ];
    let mut violations = Vec::new();
    for (path, text) in files(&[".rs"]) {
        if !path.starts_with("replicator/control")
            || path.ends_with("clock.rs")
            || path.ends_with("tests.rs")
        {
            continue;
        }
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        for word in forbidden.iter().filter(|word| code.contains(**word)) {
            violations
                .push(format!("{}: {word}; use `runtime`, `clock` or a B-tree", path.display()));
        }
        if code.matches("select! {").count() != code.matches("biased;").count() {
            violations.push(format!("{}: a `select!` is not `biased`", path.display()));
        }
    }
    report(&violations);
}

#[test]
fn unsafe_code_is_in_one_crate_and_every_block_has_a_safety_comment() {
    let mut violations = Vec::new();
    for (path, text) in files(&[".rs"]) {
        if path.starts_with("tests/tidy") {
            continue;
        }
        let lines: Vec<&str> = text.lines().collect();
        let inside = path.starts_with("replicator/hostio");
        for (index, line) in lines.iter().enumerate() {
            let code = line.split("//").next().unwrap_or("");
            let block = ["unsafe {", "unsafe impl", "unsafe fn"].iter().any(|u| code.contains(u));
            if !block {
                continue;
            }
            let argued =
                lines[index.saturating_sub(12)..=index].iter().any(|line| line.contains("SAFETY"));
            let documented =
                lines[index.saturating_sub(12)..index].iter().any(|line| line.contains("# Safety"));
            if !inside {
                violations.push(format!("{}:{}: unsafe outside hostio", path.display(), index + 1));
            } else if !argued && !documented {
                violations.push(format!("{}:{}: unsafe without SAFETY", path.display(), index + 1));
            }
        }
    }
    report(&violations);
}

#[test]
fn every_other_crate_forbids_unsafe_code() {
    let mut violations = Vec::new();
    for (path, text) in files(&["lib.rs", "main.rs"]) {
        let name = path.to_string_lossy();
        let top = name.ends_with("src/lib.rs") || name.ends_with("src/main.rs");
        if top
            && !path.starts_with("replicator/hostio")
            && !text.contains("#![forbid(unsafe_code)]")
        {
            violations.push(format!("{name}: no #![forbid(unsafe_code)]"));
        }
    }
    report(&violations);
}

#[test]
fn no_unfinished_work_is_committed() {
    let mut violations = Vec::new();
    for (path, text) in files(&[".rs", ".md", ".toml", ".proto", "Makefile"]) {
        if path.starts_with("tests/tidy") {
            continue;
        }
        for (index, line) in text.lines().enumerate() {
            for word in BANNED.iter().filter(|word| line.contains(**word)) {
                violations.push(format!("{}:{}: {word:?}", path.display(), index + 1));
            }
        }
    }
    report(&violations);
}

#[test]
fn state_machines_are_deterministic() {
    let mut violations = Vec::new();
    for (path, text) in files(&[".rs"]) {
        let pure = PURE.iter().any(|name| path.starts_with(format!("replicator/{name}/src")));
        if !pure {
            continue;
        }
        for (index, line) in text.lines().enumerate() {
            let code = line.split("//").next().unwrap_or("");
            // Its hasher has a fixed seed.
            if code.starts_with("pub type FixedMap<") {
                continue;
            }
            for word in NOT_IN_PURE.iter().filter(|word| code.contains(**word)) {
                violations.push(format!("{}:{}: {word}", path.display(), index + 1));
            }
        }
    }
    report(&violations);
}

/// A fuzz target that is renamed would silently lose its corpus.
#[test]
fn every_fuzz_corpus_has_a_target() {
    let sources = files(&[".rs"]);
    let mut violations = Vec::new();
    for entry in fs::read_dir(root().join("tests/fuzz/corpus")).unwrap() {
        let file = entry.unwrap().file_name().into_string().unwrap();
        let name = format!("name: \"{}\"", file.replace('-', " "));
        if !sources.iter().any(|(_, text)| text.contains(&name)) {
            violations.push(format!("tests/fuzz/corpus/{file}: no target has this name"));
        }
    }
    report(&violations);
}

/// The lab uses the host's tools, so no other test notices one that is missing from the image.
#[test]
fn the_image_has_every_tool_that_the_node_plugin_calls() {
    let image = fs::read_to_string(root().join("deploy/images/build")).unwrap();
    let tools = image.lines().find_map(|line| line.strip_prefix("tools=(")).unwrap();
    let tools: Vec<&str> = tools.split([' ', ')']).collect();
    let mut called = Vec::new();
    for (_, text) in files(&[".rs"]).iter().filter(|(path, _)| path.starts_with("csi-node/src")) {
        for call in ["command::run(\"", "command::output(\""] {
            let names = text.split(call).skip(1).filter_map(|rest| rest.split('"').next());
            called.extend(names.map(str::to_owned));
        }
    }
    assert!(called.iter().any(|tool| tool == "blkid"), "this test no longer recognises the calls");
    called.retain(|tool| !tools.contains(&tool.as_str()));
    report(&called);
}

/// No test can build the Containerfile, because that needs a registry.
#[test]
fn the_containerfile_builds_the_programs_of_the_image_with_the_pinned_toolchain() {
    let read = |path: &str| fs::read_to_string(root().join(path)).unwrap();
    let file = read("deploy/images/Containerfile");
    assert!(file.contains("/proc/self/mounts /etc/mtab"), "NFS-Ganesha needs /etc/mtab");
    let script = read("deploy/images/build");
    let programs = script.lines().find_map(|line| line.strip_prefix("programs=(")).unwrap();
    assert!(file.contains(programs.trim_end_matches(')')), "{programs}");
    let toolchain = read("rust-toolchain.toml");
    assert!(file.contains(&format!("/rust:{}-", toolchain.split('"').nth(1).unwrap())));
}
