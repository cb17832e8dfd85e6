//! The division of the tests into suites (`.config/nextest.toml`).

use regex::Regex;
use std::fs;
use tidy::{report, root};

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
