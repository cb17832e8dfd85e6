//! The page of the custom resources, from the schemas that `kubectl explain` shows too.

use crate::schema::{accepted, elements, plain};
use reference::{Page, code_list};
use serde_json::{Value, json};

const PREFACE: &str = "\
    This page lists the fields of Holdfast's CustomResourceDefinitions (CRDs). `kubectl explain` shows \
    the same descriptions. The chart installs the CRDs unless `backups.enabled` is `false`.\n\n\
    For complete manifests, see docs/tasks/backups/schedule.md and docs/tasks/backups/restore-claim.md. \
    A field is optional unless it is marked as required. A required field inside an optional object is \
    needed only if you set that object.";

/// Adds an item for each field of the object `schema`, and for the fields below those.
fn add_fields(page: &mut Page, prefix: &str, schema: &Value) {
    let required = elements(&schema["required"]);
    let mut fields = Vec::from_iter(schema["properties"].as_object().into_iter().flatten());
    fields.sort_by_key(|(name, _)| !required.contains(&json!(name)));
    for (name, field) in fields {
        let path = format!("{prefix}{name}");
        if ["metadata", "status"].contains(&path.as_str()) {
            continue;
        }
        if path != "spec" {
            let description = field["description"].as_str();
            let description = description.unwrap_or_else(|| panic!("{path} has no description"));
            let need = if required.contains(&json!(name)) { ", required" } else { "" };
            let mut text = format!("**`{path}`** ({}{need}): {description}", accepted(field));
            if let Some(length) = field["maxLength"].as_u64() {
                text += &format!(" At most {length} characters.");
            }
            page.item(&text);
        }
        add_fields(page, &format!("{path}."), field);
        add_fields(page, &format!("{path}[]."), &field["items"]);
    }
}

fn add_kind(page: &mut Page, definition: &Value) {
    let version = &definition["versions"][0];
    let schema = &version["schema"]["openAPIV3Schema"];
    page.heading(2, &plain(&definition["names"]["kind"]));
    page.prose(&plain(&schema["description"]));

    let api = format!("{}/{}", plain(&definition["group"]), plain(&version["name"]));
    let scope = if definition["scope"] == "Cluster" { "cluster-scoped" } else { "namespaced" };
    let mut facts = format!("The API version is `{api}`, and the objects are {scope}.");
    let name = &schema["properties"]["metadata"]["properties"]["name"];
    if let Some(length) = name["maxLength"].as_u64() {
        facts += &format!(" A name has at most {length} characters.");
    }
    page.prose(&facts);
    add_fields(page, "", schema);

    let columns = elements(&version["additionalPrinterColumns"]).iter();
    let paths = columns.filter_map(|column| column["jsonPath"].as_str()?.strip_prefix('.'));
    let status = code_list(paths.filter(|path| path.starts_with("status.")));
    if !status.is_empty() {
        let plural = plain(&definition["names"]["plural"]);
        page.prose(&format!("`kubectl get {plural} -o wide` shows these results: {status}."));
    }
}

#[test]
fn page_matches_its_source() {
    let mut page = Page::new("docs/reference/crds.md", "Custom resources", "resources/src");
    page.prose(PREFACE);
    for definition in resources::definitions() {
        add_kind(&mut page, &json!(definition.spec));
    }
    page.compare_or_bless();
}
