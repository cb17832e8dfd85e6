//! From rounds to figures, and from figures to words.

use super::load::WORKS;
use crate::output::Table;
use serde_json::{Value, json};

/// One kind of work; each list has one figure for each round, or none.
#[derive(Default)]
pub struct Row {
    /// Operations a second of a volume like the user's.
    pub volume: Vec<f64>,
    /// Of one with a single copy, on this node.
    pub local: Vec<f64>,
    /// Of the node's disk.
    pub disk: Vec<f64>,
    /// Microseconds of the replicators for each operation of `volume`.
    pub processor_us: Vec<f64>,
}

impl Row {
    fn ratio(&self) -> Option<f64> {
        Some(median(&self.volume)? / median(&self.disk)?)
    }
}

fn median(rounds: &[f64]) -> Option<f64> {
    let mut sorted = rounds.to_vec();
    sorted.sort_by(f64::total_cmp);
    Some(sorted.get(sorted.len() / 2)?.midpoint(sorted[(sorted.len() - 1) / 2]))
}

/// Half the range, as a part of the median.
fn spread(rounds: &[f64]) -> Option<f64> {
    let all = || rounds.iter().copied();
    Some((all().reduce(f64::max)? - all().reduce(f64::min)?) / 2.0 / median(rounds)?)
}

pub fn table(rows: &[Row]) -> Table {
    let mut table = Table::new(&[
        "A SECOND",
        "VOLUME",
        "ONE COPY HERE",
        "DISK",
        "VOLUME / DISK",
        "CPU PER I/O",
    ]);
    let rate = |rounds| Some(format!("{:.0} ±{:.0}%", median(rounds)?, 100.0 * spread(rounds)?));
    for (work, row) in WORKS.iter().zip(rows) {
        let cells = [
            Some(work.title.to_owned()),
            rate(&row.volume),
            rate(&row.local),
            rate(&row.disk),
            row.ratio().map(|ratio| format!("{ratio:.2}")),
            median(&row.processor_us).map(|time| format!("{time:.0} µs")),
        ];
        table.row(cells.map(|cell| cell.unwrap_or_else(|| "-".into())));
    }
    table
}

pub fn json(rows: &[Row]) -> Value {
    let rate = |rounds: &[f64]| json!({ "per_second": median(rounds), "spread": spread(rounds) });
    let rows = WORKS.iter().zip(rows).map(|(work, row)| {
        json!({
            "work": work.title,
            "volume": rate(&row.volume),
            "one_copy_here": rate(&row.local),
            "disk": rate(&row.disk),
            "ratio": row.ratio(),
            "processor_us": median(&row.processor_us),
        })
    });
    rows.collect()
}

/// Where the time of a commit goes; `remote`: the volume has copies on other nodes.
pub fn words(commit: &Row, remote: bool) -> String {
    let milliseconds = |rounds| median(rounds).map(|rate| 1e3 / rate);
    let Some(whole) = milliseconds(&commit.volume) else { return String::new() };
    let mut text = format!("A commit takes {whole:.2} ms.");
    let Some(local) = milliseconds(&commit.local) else {
        return text + " This node holds no copy: each read crosses the network, too.";
    };
    if let Some(disk) = milliseconds(&commit.disk).filter(|disk| *disk < whole) {
        text += &format!(
            " Your disk needs {disk:.2} ms, and Holdfast on this node adds {:.2} ms.",
            (local - disk).max(0.0)
        );
    }
    let noise = whole * spread(&commit.volume).unwrap_or(0.0)
        + local * spread(&commit.local).unwrap_or(0.0);
    match whole - local {
        _ if !remote => text,
        added if added > noise => {
            format!("{text} Your network and the other copies add {added:.2} ms to each commit.")
        }
        _ => text + " What your network adds is less than the rounds differ.",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_network_is_blamed_only_for_what_is_more_than_noise() {
        let mut row =
            Row { volume: vec![1000.0], local: vec![2500.0], disk: vec![4000.0], ..Row::default() };
        assert_eq!(
            words(&row, true),
            "A commit takes 1.00 ms. Your disk needs 0.25 ms, and Holdfast on this node adds 0.15 ms. \
             Your network and the other copies add 0.60 ms to each commit."
        );
        assert!(!words(&row, false).contains("network"));
        row.volume.extend([300.0, 2000.0]);
        assert!(words(&row, true).contains("less than the rounds differ"));
        row.local.clear();
        assert!(words(&row, true).contains("holds no copy"));
    }
}
