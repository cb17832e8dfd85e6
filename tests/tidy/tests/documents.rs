//! Documents: links and citations resolve, indexes are complete, and manifests match `examples/`.

use regex::Regex;
use std::fs;
use std::path::Path;
use tidy::{files, report, root};

/// The longest line of prose. Table rows are exempt, because they cannot be wrapped.
const MAX_COLUMNS: usize = 140;

#[test]
fn lines_are_short() {
    let mut violations = Vec::new();
    for (path, text) in files(&[".md"]) {
        for (index, line) in text.lines().enumerate() {
            if line.chars().count() > MAX_COLUMNS && !line.trim_start().starts_with('|') {
                let place = format!("{}:{}", path.display(), index + 1);
                violations.push(format!("{place}: longer than {MAX_COLUMNS} columns"));
            }
        }
    }
    report(&violations);
}

/// Whether `file` exists and, if `anchor` is not empty, has a heading with that anchor.
fn resolves(file: &Path, anchor: &str) -> bool {
    let anchor_of = |heading: &str| {
        let mut words = heading.trim_start_matches(['#', ' ']).to_lowercase();
        words.retain(|letter| letter.is_alphanumeric() || " -_".contains(letter));
        words.replace(' ', "-")
    };
    let has_heading =
        |text: String| text.lines().any(|line| line.starts_with('#') && anchor_of(line) == anchor);
    file.exists() && (anchor.is_empty() || fs::read_to_string(file).is_ok_and(has_heading))
}

#[test]
fn links_lead_to_a_file_and_a_heading() {
    let link = Regex::new(r"\]\(([^)#:]*)(?:#([^)]*))?\)").unwrap();
    let mut violations = Vec::new();
    for (path, text) in files(&[".md"]) {
        for found in link.captures_iter(&text) {
            let target =
                if found[1].is_empty() { path.clone() } else { path.with_file_name(&found[1]) };
            if !resolves(&root().join(target), found.get(2).map_or("", |anchor| anchor.as_str())) {
                violations.push(format!("{}: {}", path.display(), &found[0]));
            }
        }
    }
    report(&violations);
}

#[test]
fn documents_cited_in_sources_exist() {
    let citation = Regex::new(r"(?-u)(?:^|[ (`\x22])(docs/[\w/-]+\.md)(?:#([\w-]+))?").unwrap();
    let mut violations = Vec::new();
    for (path, text) in files(&[""]) {
        for found in citation.captures_iter(&text) {
            if !resolves(&root().join(&found[1]), found.get(2).map_or("", |anchor| anchor.as_str()))
            {
                violations.push(format!("{}: {}", path.display(), &found[0]));
            }
        }
    }
    report(&violations);
}

#[test]
fn every_document_and_example_is_in_the_index_of_its_directory() {
    let mut violations = Vec::new();
    for directory in ["docs", "docs/decisions", "examples"] {
        let index = fs::read_to_string(root().join(directory).join("README.md")).unwrap();
        for (path, _) in files(&[".md", ".yaml"]) {
            let name = path.file_name().unwrap().to_str().unwrap();
            let listed = name == "README.md" || index.contains(&format!("({name})"));
            if path.parent() == Some(Path::new(directory)) && !listed {
                violations.push(format!("{directory}/README.md has no link to {name}"));
            }
        }
    }
    report(&violations);
}

/// The tests apply the files in `examples/`, so a manifest that is part of one is known to work.
#[test]
fn manifests_in_documents_are_taken_from_examples() {
    let mut examples = files(&[".yaml"]);
    examples.retain(|(path, _)| path.starts_with("examples"));
    let mut violations = Vec::new();
    let mut manifests = 0;
    for (path, text) in files(&[".md"]) {
        let blocks = text.split("```yaml\n").skip(1).filter_map(|rest| rest.split("```").next());
        let objects = blocks.flat_map(|block| block.split("---\n"));
        for object in objects.filter(|object| object.contains("apiVersion:")) {
            manifests += 1;
            if !examples.iter().any(|(_, example)| example.contains(object)) {
                violations.push(format!("{}: not in examples/:\n{object}", path.display()));
            }
        }
    }
    assert!(manifests > 0, "no document shows a manifest");
    report(&violations);
}

#[test]
fn every_example_is_used_by_a_test() {
    let mut tests = files(&[".rs"]);
    tests.retain(|(path, _)| path.starts_with("tests/kubernetes") || path.starts_with("lab"));
    let mut violations = Vec::new();
    for (path, _) in files(&[".yaml"]).iter().filter(|(path, _)| path.starts_with("examples")) {
        let name = path.file_name().unwrap().to_str().unwrap();
        if !tests.iter().any(|(_, text)| text.contains(name)) {
            violations.push(format!("{}: no test applies it", path.display()));
        }
    }
    report(&violations);
}
