//! No stored or transmitted type changes without a new cluster version (docs/internals/formats.md).

use quote::ToTokens;
use regex::Regex;
use std::collections::BTreeSet;
use std::fs;
use syn::{Attribute, Fields, Item};

/// In these folders of `replicator`, every type with `Serialize` or `Pod` is part of a format.
const FOLDERS: [&str; 5] = ["types/src", "metadata/src", "policy/src", "store/src", "src/meta/wal"];

fn text(tokens: impl ToTokens) -> String {
    tokens.to_token_stream().to_string().replace(' ', "")
}

fn attributes(all: &[Attribute], name: &str) -> String {
    all.iter().filter(|attribute| attribute.path().is_ident(name)).map(text).collect()
}

fn is_encoded(all: &[Attribute]) -> bool {
    ["Serialize", "Pod"].iter().any(|name| attributes(all, "derive").contains(name))
}

fn fields(owner: &str, all: &Fields) -> Vec<String> {
    let line = |(number, field): (usize, &syn::Field)| {
        format!(
            "{owner}.{number} {}:{}{}",
            text(&field.ident),
            text(&field.ty),
            attributes(&field.attrs, "serde")
        )
    };
    all.iter().enumerate().map(line).filter(|line| !line.ends_with("(skip)]")).collect()
}

/// One line for each field and variant, with its number, and one for the newest cluster version.
fn schema() -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    let newest = Regex::new(r"const SUPPORTED[^;]*newest: ClusterVersion\((\d+)").unwrap();
    for (path, source) in tidy::files(&[".rs"]) {
        if !FOLDERS.iter().any(|folder| path.starts_with(format!("replicator/{folder}"))) {
            continue;
        }
        if let Some(found) = newest.captures(&source) {
            lines.extend(
                (1..=found[1].parse().unwrap()).map(|version: u32| format!("version {version}")),
            );
        }
        for item in syn::parse_file(&source).unwrap().items {
            match item {
                Item::Struct(definition) if is_encoded(&definition.attrs) => lines.extend(fields(
                    &(text(definition.ident) + &attributes(&definition.attrs, "serde")),
                    &definition.fields,
                )),
                Item::Enum(definition) if is_encoded(&definition.attrs) => {
                    for (number, variant) in definition.variants.iter().enumerate() {
                        let owner = format!(
                            "{}{}.{number}",
                            definition.ident,
                            attributes(&definition.attrs, "serde")
                        );
                        lines.insert(format!(
                            "{owner} {}{}",
                            variant.ident,
                            attributes(&variant.attrs, "serde")
                        ));
                        lines.extend(fields(&owner, &variant.fields));
                    }
                }
                _ => {}
            }
        }
    }
    lines
}

#[test]
fn released_types_only_grow_and_only_with_a_new_version() {
    let now = schema();
    let mut violations = Vec::new();
    // Set by scripts/keep-formats.
    if let Some(file) = std::env::var_os("HOLDFAST_RECORD") {
        fs::write(file, Vec::from_iter(now.clone()).join("\n") + "\n").unwrap();
    }
    for release in fs::read_dir(tidy::root().join("tests/releases")).unwrap() {
        let file = release.unwrap().path().join("schema");
        let kept: BTreeSet<String> =
            fs::read_to_string(&file).unwrap().lines().map(Into::into).collect();
        violations.extend(
            kept.difference(&now).map(|line| format!("{file:?}: changed or removed: {line}")),
        );
        if !now.difference(&kept).any(|line| line.starts_with("version ")) {
            violations.extend(
                now.difference(&kept)
                    .map(|line| format!("added without a new cluster version: {line}")),
            );
        }
    }
    tidy::report(&violations);
}
