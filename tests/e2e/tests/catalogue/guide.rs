//! Generates the table of faults in docs/troubleshooting.md from the catalogue.

use super::faults;
use super::rows::{Expected, expected};
use lab::soak::{Fault, Victim, When};
use std::fs;

const GUIDE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/troubleshooting.md");
const BEGIN: &str = "<!-- Generated from tests/e2e/tests/catalogue: HOLDFAST_BLESS=1 make one TEST=catalogue::guide -->\n\n";

/// One line for each diagnosis, with the faults that lead to it.
fn table() -> String {
    let mut rows: Vec<(String, Vec<String>)> = Vec::new();
    for kind in faults() {
        let diagnosis = match expected(kind) {
            Expected::Cause { condition, .. } => format!("`{condition}`"),
            Expected::Healthy => "healthy".to_owned(),
            _ => "healthy, because the other replica repairs it".to_owned(),
        };
        let fault = Fault { victim: Victim::Any, kind, when: When::Steady }.to_string();
        match rows.iter_mut().find(|(known, _)| *known == diagnosis) {
            Some((_, faults)) => faults.push(fault),
            None => rows.push((diagnosis, vec![fault])),
        }
    }
    let mut table = "| Faults | What `status` says first |\n|---|---|\n".to_owned();
    for (diagnosis, faults) in rows {
        table += &format!("| {} | {diagnosis} |\n", faults.join("; "));
    }
    table
}

#[test]
fn guide_lists_each_fault_with_its_diagnosis() {
    let guide = fs::read_to_string(GUIDE).unwrap();
    let (before, rest) = guide.split_once(BEGIN).unwrap();
    let (_, after) = rest.split_once("\n<!--").unwrap();
    let current = format!("{before}{BEGIN}{}\n<!--{after}", table());
    if std::env::var_os("HOLDFAST_BLESS").is_some() {
        return fs::write(GUIDE, current).unwrap();
    }
    assert!(guide == current, "docs/troubleshooting.md is out of date: {BEGIN}");
}
