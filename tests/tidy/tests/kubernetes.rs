//! Shipped code uses Kubernetes through typed objects and one client
//! (docs/internals/decisions/programs.md).

use std::path::Path;
use tidy::{files, report};

/// Almost every untyped access to an object starts with one of these fields.
const TOP_LEVEL_FIELDS: [&str; 5] = ["apiVersion", "metadata", "spec", "status", "items"];

/// Reports `advice` for each line of shipped code that `is_wrong`.
fn forbid(advice: &str, is_wrong: impl Fn(&Path, &str) -> bool) {
    let mut violations = Vec::new();
    for (path, text) in files(&[".rs"]) {
        let is_test = path.with_extension("").iter().any(|part| part == "tests");
        if is_test || path.starts_with("lab") {
            continue;
        }
        let shipped = text.lines().take_while(|line| !line.ends_with("mod tests {"));
        for (index, line) in shipped.enumerate() {
            if is_wrong(&path, line) {
                violations.push(format!("{}:{}: {advice}", path.display(), index + 1));
            }
        }
    }
    report(&violations);
}

fn has_string_key(line: &str) -> bool {
    let is_read =
        |field| line.contains(&format!("[\"{field}\"]")) || line.contains(&format!("\"/{field}/"));
    // Our own JSON has keys named `status` and `items`, too.
    let is_written = |field| line.contains(&format!("\"{field}\":"));
    TOP_LEVEL_FIELDS.into_iter().any(is_read)
        || ["apiVersion", "metadata", "spec"].into_iter().any(is_written)
}

#[test]
fn kubernetes_objects_have_no_string_keys() {
    forbid("use a type of `k8s-openapi` or `resources`", |_, line| has_string_key(line));
}

#[test]
fn only_one_crate_calls_the_client_of_kube() {
    forbid("use `k8s::Kubernetes`", |path, line| {
        let uses = ["kube::Client", "kube::Api", "Api::<", "Api::all", "Api::namespaced"];
        !path.starts_with("controller/k8s") && uses.iter().any(|text| line.contains(text))
    });
}

#[test]
fn checker_finds_indexes_pointers_and_literals() {
    for line in [r#"pod["status"]"#, r#"pod.pointer("/spec/nodeName")"#, r#"json!({ "spec": 1 })"#]
    {
        assert!(has_string_key(line), "{line}");
    }
    assert!(!has_string_key(r#"fields("spec.nodeName=n1")"#));
}
