//! Writes Prometheus' text format, version 0.0.4.

use core::fmt::{Display, Write as _};

/// The media type of a [`Text`].
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The labels of a series, formatted as they appear between the braces.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Labels(String);

impl Labels {
    /// The `node` label.
    pub fn node(name: &str) -> Self {
        Self::default().and("node", name)
    }

    /// Returns these labels plus one more. The value is escaped.
    pub fn and(&self, name: &str, value: &str) -> Self {
        let value = value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
        let comma = if self.0.is_empty() { "" } else { "," };
        Self(format!("{}{comma}{name}=\"{value}\"", self.0))
    }
}

/// The response to a scrape. The prefix `holdfast_` is added to every metric name.
#[derive(Debug, Default)]
pub struct Text(String);

impl Text {
    /// Starts a metric family. Its samples must be written before the next family starts.
    pub fn family(&mut self, name: &str, kind: &str, help: &str) {
        let _ = writeln!(self.0, "# HELP holdfast_{name} {help}\n# TYPE holdfast_{name} {kind}");
    }

    pub fn sample(&mut self, name: impl Display, labels: &Labels, value: impl Display) {
        let _ = match labels.0.as_str() {
            "" => writeln!(self.0, "holdfast_{name} {value}"),
            labels => writeln!(self.0, "holdfast_{name}{{{labels}}} {value}"),
        };
    }

    /// Writes a family with one sample per row: a counter if its name ends in `_total`, otherwise a
    /// gauge.
    pub fn each<T, V: Display>(
        &mut self,
        name: &str,
        help: &str,
        rows: &[(Labels, T)],
        value: impl Fn(&T) -> V,
    ) {
        self.family(name, if name.ends_with("_total") { "counter" } else { "gauge" }, help);
        for (labels, row) in rows {
            self.sample(name, labels, value(row));
        }
    }

    /// Writes a gauge without labels.
    pub fn single(&mut self, name: &str, help: &str, value: impl Display) {
        self.family(name, "gauge", help);
        self.sample(name, &Labels::default(), value);
    }

    /// Writes one histogram. `buckets` is not cumulative, and has one more element than `bounds`.
    pub fn histogram(
        &mut self,
        name: &str,
        labels: &Labels,
        bounds: &[f64],
        buckets: &[u64],
        sum: f64,
    ) {
        let bounds = bounds.iter().map(f64::to_string).chain(["+Inf".to_owned()]);
        let mut count = 0u64;
        for (bound, inside) in bounds.zip(buckets) {
            count = count.saturating_add(*inside);
            self.sample(format_args!("{name}_bucket"), &labels.and("le", &bound), count);
        }
        self.sample(format_args!("{name}_sum"), labels, sum);
        self.sample(format_args!("{name}_count"), labels, count);
    }

    pub fn finish(self) -> String {
        self.0
    }
}

/// Maps each row with `part`, and drops the rows for which it returns `None`.
pub fn having<T, P>(rows: &[(Labels, T)], part: impl Fn(&T) -> Option<P>) -> Vec<(Labels, P)> {
    rows.iter().filter_map(|(labels, row)| Some((labels.clone(), part(row)?))).collect()
}
