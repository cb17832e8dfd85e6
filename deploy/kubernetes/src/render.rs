//! Implements the subset of Helm's template language that the chart uses.

use crate::Values;
use thiserror::Error;

/// Why a template cannot be rendered.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RenderError {
    #[error(
        "{{{{ {0} }}}} is not supported; accepted: .Release.Namespace, .Values.NAME, .Files.Get \"FILE\", | indent N, | trim, \
         if .Capabilities.APIVersions.Has \"API\", end"
    )]
    Expression(String),
    #[error("the template uses the value {0}, which does not exist")]
    Missing(String),
    #[error("unterminated expression or condition: {0:?}")]
    Unfinished(String),
}

/// Replaces the expressions in `template`.
pub fn render(template: &str, namespace: &str, values: &Values) -> Result<String, RenderError> {
    let mut text = String::with_capacity(template.len());
    let mut rest = template;
    // For each open condition: whether it is true, and the text from its start (for errors).
    let mut open: Vec<(bool, &str)> = Vec::new();
    while let Some((before, after)) = rest.split_once("{{") {
        let (expression, remains) = after.split_once("}}").ok_or_else(|| unfinished(after))?;
        // "{{-" removes the preceding white space.
        let (expression, before) = match expression.strip_prefix('-') {
            Some(expression) => (expression.trim(), before.trim_end()),
            None => (expression.trim(), before),
        };
        let shown = open.iter().all(|(holds, _)| *holds);
        if shown {
            text.push_str(before);
        }
        if let Some(condition) = expression.strip_prefix("if ") {
            open.push((holds(condition, values)?, after));
        } else if expression == "end" {
            open.pop().ok_or_else(|| RenderError::Expression(expression.to_owned()))?;
        } else {
            let value = evaluate(expression, namespace, values)?;
            text.push_str(if shown { &value } else { "" });
        }
        rest = remains;
    }
    if let Some((_, begin)) = open.last() {
        return Err(unfinished(begin));
    }
    text.push_str(rest);
    Ok(text)
}

fn unfinished(text: &str) -> RenderError {
    RenderError::Unfinished(text.chars().take(40).collect())
}

/// Evaluates a condition of the form `.Capabilities.APIVersions.Has "…"`.
fn holds(condition: &str, values: &Values) -> Result<bool, RenderError> {
    let api = condition.trim().strip_prefix(".Capabilities.APIVersions.Has \"");
    let api = api.and_then(|api| api.strip_suffix('"'));
    api.and_then(|api| values.has(api))
        .ok_or_else(|| RenderError::Expression(format!("if {condition}")))
}

/// Evaluates `.Files.Get "…"`. Braces in these files belong to Prometheus or Grafana and are kept.
fn file(expression: &str) -> Option<&'static str> {
    match expression.strip_prefix(".Files.Get \"")?.strip_suffix('"')? {
        "files/alerts.yaml" => Some(include_str!("../chart/files/alerts.yaml")),
        "files/dashboard.json" => Some(include_str!("../chart/files/dashboard.json")),
        _ => None,
    }
}

fn evaluate(expression: &str, namespace: &str, values: &Values) -> Result<String, RenderError> {
    let unknown = || RenderError::Expression(expression.to_owned());
    let mut parts = expression.split('|').map(str::trim);
    let source = parts.next().unwrap_or_default();
    let mut text = match source.strip_prefix(".Values.") {
        Some(path) => values.get(path).ok_or_else(|| RenderError::Missing(path.to_owned()))?,
        None if source == ".Release.Namespace" => namespace.to_owned(),
        None => file(source).ok_or_else(unknown)?.to_owned(),
    };
    for function in parts {
        text = match function.split_once(' ') {
            None if function == "trim" => text.trim().to_owned(),
            Some(("indent", count)) => {
                let margin = " ".repeat(count.parse().map_err(|_| unknown())?);
                let lines: Vec<String> = text.split('\n').map(|l| format!("{margin}{l}")).collect();
                lines.join("\n")
            }
            _ => return Err(unknown()),
        };
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::Feature;

    #[test]
    fn condition_tests_for_an_api() {
        let has = |api: &str| format!("{{{{- if .Capabilities.APIVersions.Has \"{api}\" }}}}");
        let (snapshots, classes) =
            (has(Feature::Snapshots.api()), has(Feature::AttributesClasses.api()));
        let template =
            format!("a\n  {snapshots}\nb{classes} c\n  {{{{- end }}}}\n{{{{- end }}}}\nd\n");
        let rows: [(&[Feature], &str); 4] = [
            (&[], "a\nd\n"),
            (&[Feature::Snapshots], "a\nb\nd\n"),
            (&[Feature::AttributesClasses], "a\nd\n"),
            (&[Feature::Snapshots, Feature::AttributesClasses], "a\nb c\nd\n"),
        ];
        for (features, expected) in rows {
            let values = Values::default().with(features);
            assert_eq!(render(&template, "here", &values).as_deref(), Ok(expected), "{features:?}");
        }
        let values = Values::default();
        for (template, expected) in [
            (
                snapshots,
                RenderError::Unfinished("- if .Capabilities.APIVersions.Has \"snap".into()),
            ),
            ("{{ end }}".into(), RenderError::Expression("end".into())),
            (has("apps/v1"), {
                RenderError::Expression("if .Capabilities.APIVersions.Has \"apps/v1\"".into())
            }),
        ] {
            assert_eq!(render(&template, "here", &values), Err(expected), "{template}");
        }
    }

    #[test]
    fn supported_expressions_are_replaced_and_others_rejected() {
        let mut values = Values::default();
        values.set("pools=a = 1\nb = 2\n").unwrap();
        let rows = [
            ("no expression", Ok("no expression".to_owned())),
            ("ns: {{ .Release.Namespace }}", Ok("ns: here".to_owned())),
            ("|\n  {{ .Values.pools | indent 2 | trim }}", Ok("|\n  a = 1\n  b = 2".to_owned())),
            ("{{ .Values.nothing }}", Err(RenderError::Missing("nothing".into()))),
            ("{{ if .Values.pools }}", Err(RenderError::Expression("if .Values.pools".into()))),
            (
                "{{ .Values.pools | quote }}",
                Err(RenderError::Expression(".Values.pools | quote".into())),
            ),
            ("{{ .Values.pools", Err(RenderError::Unfinished(" .Values.pools".into()))),
        ];
        for (template, expected) in rows {
            assert_eq!(render(template, "here", &values), expected, "{template}");
        }
    }
}
