//! Turns the measured rounds into a table, JSON and a summary in prose.

use crate::load::WORKLOADS;
use cli::bench::spread::Spread;
use cli::terminal::output::Table;
use serde_json::{Value, json};

/// The results of one workload. Each list has one value per round, or is empty if not measured.
#[derive(Default)]
pub struct Row {
    /// Operations per second of a volume like the user's.
    pub volume: Vec<f64>,
    /// Operations per second of a volume with a single replica on this node.
    pub local: Vec<f64>,
    /// Operations per second of the node's disk.
    pub disk: Vec<f64>,
    /// CPU time of all replicators per operation of `volume`, in microseconds.
    pub cpu_us: Vec<f64>,
}

impl Row {
    fn ratio(&self) -> Option<f64> {
        Some(median(&self.volume)? / median(&self.disk)?)
    }
}

fn median(rounds: &[f64]) -> Option<f64> {
    Some(Spread::of(rounds.iter().copied())?.median)
}

/// Half the range, as a fraction of the median.
fn spread(rounds: &[f64]) -> Option<f64> {
    let Spread { median, min, max, .. } = Spread::of(rounds.iter().copied())?;
    Some((max - min) / 2.0 / median)
}

pub fn table(rows: &[Row]) -> Table {
    let mut table = Table::new(&[
        "WORKLOAD",
        "VOLUME (OPS/S)",
        "LOCAL REPLICA (OPS/S)",
        "DISK (OPS/S)",
        "VOLUME / DISK",
        "CPU PER I/O",
    ]);
    let rate = |rounds| Some(format!("{:.0} ±{:.0}%", median(rounds)?, 100.0 * spread(rounds)?));
    for (work, row) in WORKLOADS.iter().zip(rows) {
        let cells = [
            Some(work.title.to_owned()),
            rate(&row.volume),
            rate(&row.local),
            rate(&row.disk),
            row.ratio().map(|ratio| format!("{ratio:.2}")),
            median(&row.cpu_us).map(|time| format!("{time:.0} µs")),
        ];
        table.row(cells.map(|cell| cell.unwrap_or_else(|| "-".into())));
    }
    table
}

pub fn json(rows: &[Row]) -> Value {
    let rate = |rounds: &[f64]| json!({ "per_second": median(rounds), "spread": spread(rounds) });
    let rows = WORKLOADS.iter().zip(rows).map(|(work, row)| {
        json!({
            "workload": work.title,
            "volume": rate(&row.volume),
            "local_replica": rate(&row.local),
            "disk": rate(&row.disk),
            "ratio": row.ratio(),
            "cpu_us": median(&row.cpu_us),
        })
    });
    rows.collect()
}

/// Explains where the time of a commit goes. `remote` is true if the volume has replicas on other
/// nodes.
pub fn summary(commit: &Row, remote: bool) -> String {
    let milliseconds = |rounds| median(rounds).map(|rate| 1e3 / rate);
    let Some(whole) = milliseconds(&commit.volume) else { return String::new() };
    let mut text = format!("A commit takes {whole:.2} ms.");
    let Some(local) = milliseconds(&commit.local) else {
        return text + " This node has no replica, so reads also cross the network.";
    };
    if let Some(disk) = milliseconds(&commit.disk).filter(|disk| *disk < whole) {
        text += &format!(
            " The disk takes {disk:.2} ms, and Holdfast on this node adds {:.2} ms.",
            (local - disk).max(0.0)
        );
    }
    let noise = whole * spread(&commit.volume).unwrap_or(0.0)
        + local * spread(&commit.local).unwrap_or(0.0);
    match whole - local {
        _ if !remote => text,
        added if added > noise => {
            format!("{text} The network and the other replicas add {added:.2} ms to each commit.")
        }
        _ => text + " The network's share is below the measurement noise.",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_share_is_reported_only_above_the_noise() {
        let mut row =
            Row { volume: vec![1000.0], local: vec![2500.0], disk: vec![4000.0], ..Row::default() };
        assert_eq!(
            summary(&row, true),
            "A commit takes 1.00 ms. The disk takes 0.25 ms, and Holdfast on this node adds 0.15 ms. \
             The network and the other replicas add 0.60 ms to each commit."
        );
        assert!(!summary(&row, false).contains("network"));
        row.volume.extend([300.0, 2000.0]);
        assert!(summary(&row, true).contains("below the measurement noise"));
        row.local.clear();
        assert!(summary(&row, true).contains("has no replica"));
    }
}
