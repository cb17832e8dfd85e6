//! Runs pgbench as the demo's load, and turns its per-transaction log into throughput over time.

use crate::clock;
use crate::postgres;
use crate::process::EXIT_TIMEOUT;
use anyhow::{Context as _, Result};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Child;
use tokio::time::timeout;
use types::Instant;

/// pgbench disconnects from an unresponsive server after this time (`TCP_USER_TIMEOUT`).
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(2);

/// A running pgbench process.
pub struct Load {
    child: Child,
}

impl Load {
    /// Starts pgbench in the network namespace `hub`, with `clients` connections to `server`; its log goes
    /// to `dir/NAME.*`.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn start(
        hub: &str,
        server: SocketAddr,
        clients: u32,
        dir: &Path,
        name: &str,
    ) -> Result<Self> {
        let target = format!(
            "host={} port={} user=postgres dbname=postgres application_name=pgbench \
             connect_timeout=120 tcp_user_timeout={} keepalives_idle=1 keepalives_interval=1 keepalives_count=2",
            server.ip(),
            server.port(),
            TCP_USER_TIMEOUT.as_millis(),
        );
        let output = File::create(dir.join(format!("{name}.out")))?;
        let mut pgbench = postgres::tool(hub, "pgbench")?;
        pgbench
            .args(["--no-vacuum", "--jobs=2", "--time=3600", "--log"])
            .arg(format!("--client={clients}"))
            .arg(format!("--log-prefix={}", dir.join(name).display()))
            .arg(target)
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            .kill_on_drop(true);
        Ok(Self { child: pgbench.spawn().context("cannot start pgbench")? })
    }

    /// Waits for pgbench to write its log and exit, after its server became unreachable or closed
    /// the connections.
    ///
    /// # Errors
    /// If pgbench hangs. It is then killed, and the end of its log is lost.
    pub async fn ended(mut self) -> Result<()> {
        timeout(EXIT_TIMEOUT, self.child.wait())
            .await
            .with_context(|| format!("pgbench did not exit within {EXIT_TIMEOUT:?}"))??;
        Ok(())
    }

    /// Terminates pgbench's connections on the server, so that it writes its log and exits.
    ///
    /// # Errors
    /// If the query fails, or pgbench does not exit.
    pub async fn stop(mut self, client: &tokio_postgres::Client) -> Result<()> {
        let end = "select pg_terminate_backend(pid) from pg_stat_activity where application_name = 'pgbench'";
        // Repeat the query, because pgbench may still have been connecting the first time.
        for _ in 0..EXIT_TIMEOUT.as_secs() {
            client.query(end, &[]).await?;
            if timeout(Duration::from_secs(1), self.child.wait()).await.is_ok() {
                break;
            }
        }
        self.ended().await
    }
}

/// Completion times of all transactions in pgbench's logs `dir/NAME.PID[.THREAD]`.
///
/// # Errors
/// If a log cannot be read.
pub fn transactions(dir: &Path, names: &[&str]) -> Result<Vec<Instant>> {
    let offset = clock::boottime_minus_realtime();
    let mut times = Vec::new();
    for path in logs(dir, names)? {
        let text =
            fs::read_to_string(&path).with_context(|| format!("reading {}", path.display()))?;
        times.extend(text.lines().filter_map(|line| completion(line, offset)));
    }
    times.sort_unstable();
    Ok(times)
}

fn logs(dir: &Path, names: &[&str]) -> Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or("");
        let ours = |prefix: &&str| {
            let rest = name.strip_prefix(*prefix).and_then(|rest| rest.strip_prefix('.'));
            rest.is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
        };
        if names.iter().any(ours) {
            paths.push(path);
        }
    }
    Ok(paths)
}

/// Parses `client transaction latency script seconds microseconds ...`. A failed transaction has a
/// word in place of its latency, and is skipped.
fn completion(line: &str, offset: i128) -> Option<Instant> {
    let args: Vec<&str> = line.split_ascii_whitespace().collect();
    args.get(2)?.parse::<u64>().ok()?;
    let seconds: i128 = args.get(4)?.parse().ok()?;
    let micros: i128 = args.get(5)?.parse().ok()?;
    let nanos = seconds * 1_000_000_000 + micros * 1_000 + offset;
    Some(Instant(u64::try_from(nanos).ok()?))
}

/// Transactions per second in bins of `width` seconds, from the first to the last transaction, as
/// (middle of the bin in seconds relative to `zero`, rate). Empty bins are included.
#[must_use]
pub fn rate(times: &[Instant], zero: Instant, width: f64) -> Vec<(f64, f64)> {
    let mut bins: BTreeMap<i64, u64> = BTreeMap::new();
    for at in times {
        let bin = (clock::seconds_between(zero, *at) / width).floor();
        *bins.entry(bin as i64).or_default() += 1;
    }
    let (Some(first), Some(last)) = (bins.keys().next().copied(), bins.keys().next_back().copied())
    else {
        return Vec::new();
    };
    let bin = |bin: i64| {
        let count = bins.get(&bin).copied().unwrap_or(0);
        ((bin as f64 + 0.5) * width, count as f64 / width)
    };
    (first..=last).map(bin).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_lines_become_throughput_including_empty_bins() {
        let line = |at: &str| format!("0 1 2000 0 {at}");
        let lines =
            [line("100 0"), line("100 200000"), line("103 500000"), "0 9 failed 0 103 1".into()];
        let times: Vec<Instant> =
            lines.iter().filter_map(|line| completion(line, -90_000_000_000)).collect();
        assert_eq!(times.len(), 3);
        let rate = rate(&times, Instant(11_000_000_000), 1.0);
        assert_eq!(rate, [(-0.5, 2.0), (0.5, 0.0), (1.5, 0.0), (2.5, 1.0)]);
    }
}
