//! The division of the tests into suites (`.config/nextest.toml`, `tests/evidence/suites`).

use regex::Regex;
use std::fs;
use std::path::Path;
use tidy::{Crate, Imports, report, root};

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
    let folder = Path::new("tests/e2e/tests");
    let read = |path: &Path| fs::read_to_string(root().join(path)).ok();
    let tests = Crate::load(&folder.join("main.rs"), &read);
    let imports = Imports::of(&tests);
    let mut violations = Vec::new();
    for entry in fs::read_dir(root().join(folder)).unwrap() {
        let module = folder.join(entry.unwrap().file_name());
        violations.extend(imports.against(&[(module.to_str().unwrap(), "")]));
    }
    report(&violations);
}
