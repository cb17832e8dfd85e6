//! Prints results as tables or JSON, and formats sizes and times.

use anyhow::Result;
pub use health::size;
use jiff::Timestamp;
use serde_json::Value;
use std::io::{self, Write as _, stdout};
use std::time::{SystemTime, UNIX_EPOCH};

/// How results are printed.
#[derive(Clone, Copy, Debug)]
pub struct Output {
    /// Print one JSON document per result instead of tables.
    pub json: bool,
}

impl Output {
    /// Prints `json` in JSON mode, and otherwise the table.
    ///
    /// # Errors
    /// If standard output is closed.
    pub fn show(self, json: &Value, table: impl FnOnce() -> Table) -> Result<()> {
        if self.json {
            self.line(&json.to_string())
        } else {
            self.line(table().render().trim_end())
        }
    }

    /// Prints a line.
    ///
    /// # Errors
    /// If standard output is closed.
    pub fn line(self, text: &str) -> Result<()> {
        writeln!(stdout(), "{text}")?;
        Ok(())
    }
}

/// Whether the reader of standard output has closed the pipe, as in `holdfast … | head -1`.
pub(crate) fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}

/// Text in aligned columns.
pub struct Table {
    rows: Vec<Vec<String>>,
}

impl Table {
    /// A table with these column headings.
    #[must_use]
    pub fn new(headings: &[&str]) -> Self {
        Self { rows: vec![headings.iter().map(|head| (*head).to_owned()).collect()] }
    }

    /// Adds a row.
    pub fn row(&mut self, cells: impl Into<Vec<String>>) {
        self.rows.push(cells.into());
    }

    /// All rows, starting with the headings.
    #[cfg(test)]
    pub fn rows(&self) -> &[Vec<String>] {
        &self.rows
    }

    /// Formats the table, one line per row.
    #[must_use]
    pub fn render(&self) -> String {
        let columns = self.rows.iter().map(Vec::len).max().unwrap_or(0);
        let width = |column: usize| {
            let cells = self.rows.iter().filter_map(|row| row.get(column));
            cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
        };
        let widths: Vec<usize> = (0..columns).map(width).collect();
        let mut text = String::new();
        for row in &self.rows {
            let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}"));
            text += cells.collect::<Vec<_>>().join("  ").trim_end();
            text.push('\n');
        }
        text
    }
}

/// Converts Unix milliseconds, saturating at the year 9999.
pub(crate) fn timestamp(unix_ms: u64) -> Timestamp {
    let valid = i64::try_from(unix_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    valid.unwrap_or(Timestamp::MAX)
}

/// Formats Unix milliseconds as RFC 3339 in UTC, always with three decimals.
pub(crate) fn rfc3339(unix_ms: u64) -> String {
    format!("{:.3}", timestamp(unix_ms))
}

/// [`types::parse_size`] for options where 0 is not valid.
pub(crate) fn parse_nonzero_size(text: &str) -> Result<u64> {
    let bytes = types::parse_size(text)?;
    anyhow::ensure!(bytes > 0, "the size must be greater than 0");
    Ok(bytes)
}

/// Formats the time since `unix_seconds`; 0 means never.
#[must_use]
pub fn ago(unix_seconds: u64) -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    match (unix_seconds, now.saturating_sub(unix_seconds)) {
        (0, _) => "never".to_owned(),
        _ if client::backup::is_after(unix_seconds * 1000, now * 1000) => {
            "in the future".to_owned()
        }
        (_, seconds @ 0..120) => format!("{seconds} s ago"),
        (_, seconds @ 120..7200) => format!("{} min ago", seconds / 60),
        (_, seconds) => format!("{} h ago", seconds / 3600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_parsed_and_formatted() {
        assert_eq!(parse_nonzero_size("10Gi").ok(), Some(10 << 30));
        assert_eq!(parse_nonzero_size(&size(3 << 29)).ok(), Some(3 << 29));
        assert!(parse_nonzero_size("0").is_err());
        assert_eq!(size(1 << 30), "1 GiB");
        assert_eq!(size(1_610_612_736), "1.5 GiB");
        assert_eq!(size(17), "17 B");
    }

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let mut table = Table::new(&["a", "b"]);
        table.row(["long".into(), "x".into()]);
        assert_eq!(table.render(), "a     b\nlong  x\n");
    }

    #[test]
    fn times_are_formatted_as_rfc3339() {
        for (ms, expected) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (1_763_737_735_208, "2025-11-21T15:08:55.208Z"),
            (4_107_542_399_999, "2100-02-28T23:59:59.999Z"),
        ] {
            assert_eq!(rfc3339(ms), expected);
        }
    }
}
