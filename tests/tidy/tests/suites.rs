//! The division of the tests into suites (`.config/nextest.toml`, `tests/evidence/suites`).

use regex::Regex;
use std::fs;
use tidy::{files, report, root};

/// nextest accepts a name that matches nothing, so a renamed test would silently leave its suite.
#[test]
fn tests_that_the_suites_name_exist() {
    let configuration = fs::read_to_string(root().join(".config/nextest.toml")).unwrap();
    let exact_name = Regex::new(r"test\(=([\w:]+)::(\w+)\)").unwrap();
    let mut violations = Vec::new();
    let mut names = 0;
    for found in exact_name.captures_iter(&configuration) {
        names += 1;
        let file = format!("tests/e2e/tests/{}.rs", found[1].replace("::", "/"));
        let source = fs::read_to_string(root().join(&file)).unwrap_or_default();
        if !source.contains(&format!("fn {}(", &found[2])) {
            violations.push(format!("{}: not in {file}", &found[0]));
        }
    }
    assert!(names > 0, "this test no longer recognises the names");
    report(&violations);
}

/// The record of a lab suite stays current when the module of another suite changes.
#[test]
fn modules_of_the_lab_tests_do_not_use_each_other() {
    let import = Regex::new(r"\bcrate::(\w*)").unwrap();
    let mut violations = Vec::new();
    for (path, text) in files(&[".rs"]) {
        let Ok(inside) = path.strip_prefix("tests/e2e/tests") else { continue };
        let module = inside.with_extension("");
        for found in import.captures_iter(&text).filter(|found| !module.starts_with(&found[1])) {
            violations.push(format!("{}: {}", path.display(), &found[0]));
        }
    }
    report(&violations);
}
