//! Bindings: each has a descriptive name and its own `let`.

use tidy::{files, report, unclear_bindings};

#[test]
fn no_binding_is_named_it_or_joined_in_a_tuple() {
    let mut violations = Vec::new();
    for (path, text) in files(&[".rs"]) {
        let path = path.display();
        let found = unclear_bindings(&text).unwrap_or_else(|error| panic!("{path}: {error}"));
        for violation in found {
            violations.push(format!("{path}: {violation}"));
        }
    }
    report(&violations);
}

fn check(body: &str) -> Vec<String> {
    Vec::from_iter(unclear_bindings(&format!("fn f() {{ {body} }}")).unwrap())
}

#[test]
fn checker_finds_bindings_named_it() {
    for body in [
        "let mut it = 1;",
        "all.map(|it| 1);",
        "for (_, it) in all {}",
        "if let Some(Row { it, .. }) = row {}",
        "match x { it @ 1.. => {} }",
        "fn f(it: u8) {}",
        "assert!(all.any(|it| it.ok));",
        "matches!(x, Some(it) if it.ok);",
    ] {
        assert_eq!(check(body), ["f: name `it` for what it is"], "{body}");
    }
}

#[test]
fn checker_finds_tuple_lets() {
    for body in [
        "let (a, b) = (x, y);",
        "let (a, b): (u8, u8) = (x, y);",
        "let run = || { let ((a, b), c) = (pair(), z); };",
        "select! { _ = tick => { let (a, b) = (x, y); } }",
    ] {
        let found = check(body);
        assert_eq!(found.len(), 1, "{body}");
        assert!(found[0].starts_with("f: write one `let`"), "{body}");
    }
}

#[test]
fn checker_accepts_clear_bindings() {
    for body in [
        "let (a, b) = pair();",
        "let pair = (x, y);",
        "let (Some(a), Some(b)) = (x, y) else { return };",
        "if let (Some(a), Some(b)) = (x, y) {}",
        "all.map(|item| item.it); /* |it| */",
        r#"assert!(row.it, "it failed");"#,
    ] {
        assert!(check(body).is_empty(), "{body}");
    }
}
