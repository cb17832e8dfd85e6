//! The page of the alerts, from the chart's rules and the comment above each rule.

use crate::chart_file;
use crate::schema::{elements, plain};
use reference::Page;
use serde_json::Value;

const PREFACE: &str = "\
    This page lists Holdfast's alerting rules for Prometheus. To install the rules, see \
    docs/tasks/operate/monitoring.md. The rules assume that one Prometheus scrapes only one Holdfast \
    cluster.\n\n\
    The most important alerts repeat the findings of `holdfast status`. They fire for the root cause of \
    a problem and not for its consequences, and their description says what to do next. Their labels \
    `condition`, `node` and `pool` identify the finding. For the meaning of each condition, see \
    docs/reference/conditions.md.";

/// The comment lines directly above the rule, as one paragraph.
fn comment_above(rules: &str, first_line: &str) -> String {
    let (before, _) = rules.split_once(&format!("  - {first_line}\n")).unwrap();
    let mut lines =
        Vec::from_iter(before.lines().rev().map_while(|line| line.strip_prefix("  # ")));
    assert!(!lines.is_empty(), "alerts.yaml has no comment above {first_line}");
    lines.reverse();
    lines.join(" ")
}

fn add_alert(page: &mut Page, name: &str, rule: &Value, rules: &str) {
    page.heading(2, name);
    page.prose(&comment_above(rules, &format!("alert: {name}")));
    let severity = plain(&rule["labels"]["severity"]);
    let delay = rule["for"].as_str().map_or("at once".into(), |time| format!("after `{time}`"));
    page.prose(&format!("The severity is `{severity}`, and the alert fires {delay}."));
    let description = plain(&rule["annotations"]["description"]);
    // A template has no text until Prometheus evaluates it.
    if !description.contains("{{") {
        page.prose(&format!("**What to do:** {description}"));
    }
    page.code("promql", &plain(&rule["expr"]));
}

#[test]
fn page_matches_its_source() {
    let text = chart_file("files/alerts.yaml");
    let file: Value = serde_saphyr::from_str(&text).unwrap();
    let groups = elements(&file["groups"]).iter();
    let (alerts, recordings): (Vec<_>, Vec<_>) = groups
        .flat_map(|group| elements(&group["rules"]))
        .partition(|rule| rule["alert"].is_string());

    let source = "deploy/kubernetes/chart/files/alerts.yaml";
    let mut page = Page::new("docs/reference/alerts.md", "Alerts", source);
    page.prose(PREFACE);
    for rule in alerts {
        add_alert(&mut page, &plain(&rule["alert"]), rule, &text);
    }
    for rule in recordings {
        let name = plain(&rule["record"]);
        page.heading(2, &format!("The recording rule `{name}`"));
        page.prose(&comment_above(&text, &format!("record: {name}")));
        page.code("promql", &plain(&rule["expr"]));
    }
    page.compare_or_bless();
}
