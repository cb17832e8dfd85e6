//! Generates the page that lists the faults of the catalogue.

use super::faults;
use super::rows::{Expected, expected};
use lab::soak::{Fault, Victim, When};
use reference::Page;

const PREFACE: &str = "\
    The lab causes each of these faults under load, alone and in random pairs. The test repairs only \
    what the first finding of `holdfast status` asks for. It then requires a healthy cluster with the \
    right data.\n\n\
    For the cause and the remedy of each condition, see docs/reference/conditions.md.";

#[test]
fn page_matches_its_source() {
    let mut table = "| Fault | What `holdfast status` says first |\n|---|---|\n".to_owned();
    for kind in faults() {
        let diagnosis = match expected(kind) {
            Expected::Cause { condition, .. } => format!("`{condition}`"),
            Expected::Healthy => "healthy".to_owned(),
            _ => "healthy, because the other replica repairs it".to_owned(),
        };
        let fault = Fault { victim: Victim::Any, kind, when: When::Steady };
        table += &format!("| {fault} | {diagnosis} |\n");
    }
    let path = "docs/internals/fault-catalogue.md";
    let mut page = Page::new(path, "Fault catalogue", "tests/e2e/tests/catalogue");
    page.prose(PREFACE);
    page.verbatim(&table);
    page.compare_or_bless();
}
