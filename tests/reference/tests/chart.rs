//! The page of the chart's values. Descriptions and defaults come from values.yaml, and types from
//! its schema.

use crate::chart_file;
use crate::schema::{accepted, plain};
use reference::Page;
use serde_json::Value;

const PREFACE: &str = "\
    This page lists every value of the Helm chart with its default. Helm refuses any other value. \
    To set a value, see docs/tasks/install/helm.md.";

/// A key of values.yaml.
struct Entry<'a> {
    /// The keys from the top level down to this one.
    path: Vec<&'a str>,
    /// The comment above the key, without the comment signs.
    description: String,
    /// The YAML of the value. It is empty for a key that only groups other keys.
    default: String,
}

/// Reads the subset of YAML that values.yaml uses. A YAML parser would drop the comments.
fn entries(values: &str) -> Vec<Entry<'_>> {
    let mut entries: Vec<Entry> = Vec::new();
    let mut path = Vec::new();
    let mut description = String::new();
    for line in values.lines() {
        let text = line.trim_start();
        if text.is_empty() {
            description.clear();
        } else if let Some(comment) = text.strip_prefix('#') {
            description += &format!("{}\n", comment.trim());
        } else if text.starts_with("- ") {
            entries.last_mut().unwrap().default += &format!("{text}\n");
        } else {
            let (key, default) = text.split_once(':').unwrap();
            path.truncate((line.len() - text.len()) / 2);
            path.push(key);
            let description = std::mem::take(&mut description);
            entries.push(Entry { path: path.clone(), description, default: default.trim().into() });
        }
    }
    entries
}

fn schema_at<'a>(root: &'a Value, path: &[&str]) -> &'a Value {
    let mut schema = root;
    for key in path {
        schema = schema["properties"].get(key).unwrap_or(&schema["additionalProperties"]);
        if let Some(target) = schema["$ref"].as_str() {
            schema = root.pointer(target.trim_start_matches('#')).unwrap();
        }
    }
    schema
}

fn add_description(page: &mut Page, description: &str) {
    for paragraph in description.split_terminator("\n\n") {
        match paragraph.strip_prefix("- ") {
            Some(list) => list.split("\n- ").for_each(|item| page.item(item)),
            None => page.prose(paragraph),
        }
    }
}

fn add_entry(page: &mut Page, entry: &Entry, schema: &Value) {
    let name = entry.path.join(".");
    page.heading(entry.path.len().min(2) + 1, &format!("`{name}`"));
    add_description(page, &entry.description);
    if entry.default.is_empty() {
        return;
    }
    assert!(!entry.description.is_empty(), "values.yaml has no comment above {name}");
    if entry.default.contains('\n') {
        page.prose(&format!("Type: {}. Default:", accepted(schema)));
        page.code("yaml", &entry.default);
    } else {
        page.prose(&format!("Type: {}. Default: `{}`.", accepted(schema), entry.default));
    }
}

/// Adds the values below `group` that only the schema has.
fn add_unlisted(page: &mut Page, group: &[&str], entries: &[Entry], root: &Value) {
    for (key, schema) in schema_at(root, group)["properties"].as_object().into_iter().flatten() {
        let path = [group, &[key.as_str()]].concat();
        if !entries.iter().any(|entry| entry.path == path) {
            let name = path.join(".");
            assert!(schema["description"].is_string(), "values.yaml lacks {name}");
            page.item(&format!("`{name}`: {}", plain(&schema["description"])));
        }
    }
}

#[test]
fn page_matches_its_source() {
    let values = chart_file("values.yaml");
    let schema: Value = serde_json::from_str(&chart_file("values.schema.json")).unwrap();
    let entries = entries(&values);

    let source = "values.yaml and values.schema.json in deploy/kubernetes/chart";
    let mut page = Page::new("docs/reference/chart-values.md", "Helm chart values", source);
    page.prose(PREFACE);
    for entry in &entries {
        add_entry(&mut page, entry, schema_at(&schema, &entry.path));
    }
    page.heading(2, "Values that are accepted and have no effect");
    add_unlisted(&mut page, &[], &entries, &schema);
    for group in entries.iter().filter(|entry| entry.default.is_empty()) {
        add_unlisted(&mut page, &group.path, &entries, &schema);
    }
    page.compare_or_bless();
}
