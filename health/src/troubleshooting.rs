//! Tests that keep the troubleshooting table, the error codes and docs/troubleshooting.md in step.
#![allow(clippy::unwrap_used)]

use crate::cause::Cause;
use crate::condition::Condition;
use crate::table::{SECTIONS, recognise};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use types::ErrorCode;

/// Everything after this line of the document is generated.
const MARKER: &str = "<!-- Do not edit below: change health/src/{table,condition}.rs, then HOLDFAST_BLESS=1 cargo test -p health -->\n";

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn rows() -> impl Iterator<Item = &'static Cause> {
    SECTIONS.iter().flat_map(|(_, rows)| *rows)
}

/// Turns each path of a document into a link. The table has plain paths, which read better in a
/// terminal.
fn with_links(text: &str) -> String {
    let link = |word: &str| match word.strip_prefix("docs/").and_then(|w| w.split_once(".md")) {
        Some((name, rest)) => format!("[{name}.md]({name}.md){rest}"),
        None => word.to_owned(),
    };
    text.split(' ').map(link).collect::<Vec<_>>().join(" ")
}

fn tables() -> String {
    let line = |row: &Cause, second: &str| {
        let (initial, rest) = row.symptom.split_at(1);
        let initial = initial.to_uppercase();
        let next = with_links(row.next);
        format!("| {initial}{rest} | {second} | {} | {next} |\n", row.cause)
    };
    let head = |title: &str, second: &str| {
        format!("\n## {title}\n\n| Symptom | {second} | Cause | What to do |\n|---|---|---|---|\n")
    };
    let mut text = head("Conditions that `holdfast status` reports", "Condition");
    for condition in Condition::ALL {
        let second = format!("`{condition:?}` ({})", condition.health().name());
        text += &line(&condition.cause(), &second);
    }
    for (title, rows) in SECTIONS {
        text += &head(title, "Code or message");
        for row in *rows {
            let codes = row.codes.iter().map(|code| format!("`{}`", code.name()));
            let patterns = row.patterns.iter().map(|pattern| format!("\"{pattern}\""));
            text += &line(row, &codes.chain(patterns).collect::<Vec<_>>().join(", "));
        }
    }
    text
}

/// The Rust sources below `path` that can produce errors: not tests, this crate, or the code list.
fn production_sources(path: &Path) -> String {
    let skipped = ["health", "error_code.rs", "tests", "tests.rs", "target", ".git"];
    if skipped.iter().any(|name| path.ends_with(name)) {
        String::new()
    } else if path.is_dir() {
        let entries = fs::read_dir(path).unwrap();
        entries.map(|entry| production_sources(&entry.unwrap().path())).collect()
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        let text = fs::read_to_string(path).unwrap();
        text.split("#[cfg(test)]\nmod tests {").take(1).collect()
    } else {
        String::new()
    }
}

#[test]
fn document_matches_the_table() {
    let path = root().join("docs/troubleshooting.md");
    let document = fs::read_to_string(&path).unwrap();
    let (preface, generated) = document.split_once(MARKER).unwrap();
    if std::env::var_os("HOLDFAST_BLESS").is_some() {
        return fs::write(path, [preface, MARKER, &tables()].concat()).unwrap();
    }
    assert!(generated == tables(), "docs/troubleshooting.md is out of date: {MARKER}");
}

#[test]
fn every_code_has_exactly_one_row() {
    for code in ErrorCode::ALL {
        assert_eq!(rows().filter(|row| row.codes.contains(code)).count(), 1, "{code}");
    }
}

#[test]
fn every_code_is_produced_by_some_program() {
    let sources = production_sources(&root());
    let uses = sources.split("ErrorCode::").skip(1);
    let used: BTreeSet<&str> =
        uses.filter_map(|rest| rest.split(|c: char| !c.is_alphanumeric()).next()).collect();
    let unused: Vec<_> = ErrorCode::ALL.iter().filter(|code| !used.contains(code.name())).collect();
    assert!(unused.is_empty(), "no program produces {unused:?}");
}

#[test]
fn patterns_select_their_own_row_unless_the_message_has_a_code() {
    let denied = recognise(&ErrorCode::PermissionDenied.tag(""));
    for row in rows() {
        for pattern in row.patterns {
            assert_eq!(recognise(pattern), Some(*row), "an earlier row matches {pattern:?}");
            assert_eq!(recognise(&ErrorCode::PermissionDenied.tag(pattern)), denied);
        }
    }
}
