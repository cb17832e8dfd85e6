//! A client that commits numbered rows one at a time and logs each acknowledgement. Scenarios use
//! its log to time a failover and to detect lost rows.

use crate::TIMEOUT;
use crate::fixture::{Fixture, Namespace};
use anyhow::{Context as _, Result, ensure};
use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

/// For each row, logs `sent`, commits, and logs `ack` with both times or `fail` with the reason. A
/// number is never reused. An attempt times out after 2 s so that a failover is noticed promptly;
/// the timeout grows during an outage, so that a slow machine still gets through.
const LOOP: &str = r#"
n=0
last=$EPOCHSECONDS
while :; do
  n=$((n + 1))
  at=$EPOCHREALTIME
  limit=$((2 + (EPOCHSECONDS - last) / 10))
  echo "sent $n"
  if why=$(timeout $limit psql "host=$1 user=postgres connect_timeout=$limit" -qtAX -c "insert into $0 values ($n)" 2>&1)
  then echo "ack $n $at $EPOCHREALTIME"; last=$EPOCHSECONDS
  else echo "fail $n $at $EPOCHREALTIME $? ${why//$'\n'/ }"; sleep 0.1
  fi
done
"#;

/// Like [`LOOP`], but begins an attempt every 0.1 s, even while earlier ones wait for a node that is down.
/// The time of a failover then does not depend on the client's timeouts.
const EAGER_LOOP: &str = r#"
n=0
while :; do
  n=$((n + 1))
  at=$EPOCHREALTIME
  echo "sent $n"
  if why=$(timeout 10 psql "host=$1 user=postgres" -qtAX -c "insert into $0 values ($n)" 2>&1)
  then echo "ack $n $at $EPOCHREALTIME"
  else echo "fail $n $at $EPOCHREALTIME $? ${why//$'\n'/ }"
  fi &
  sleep 0.1
done
"#;

/// Like [`LOOP`], but commits up to ten rows a second over one connection, and has no timeout. The time
/// between two rows then includes neither the start of a client nor DNS. psql replies after the commit.
const CONNECTED_LOOP: &str = r#"
trap '' PIPE
n=0
while :; do
  coproc psql "host=$1 user=postgres" -tAX -v ON_ERROR_STOP=1
  while
    n=$((n + 1))
    at=$EPOCHREALTIME
    echo "sent $n"
    echo "insert into $0 values ($n);" >&"${COPROC[1]}" && read -r -u "${COPROC[0]}" _
  do
    echo "ack $n $at $EPOCHREALTIME"
    sleep 0.1
  done
  echo "fail $n $at $EPOCHREALTIME no connection"
  wait
  sleep 0.1
done
"#;

/// A client pod, and the table of the same name in the namespace's database.
#[derive(Debug)]
pub struct Ledger<'a> {
    cluster: &'a Fixture,
    namespace: &'a str,
    name: String,
    server: Server,
}

/// Where a database runs.
#[derive(Clone, Copy, Debug)]
pub struct Server {
    pub pod: &'static str,
    /// The name to which clients connect.
    pub host: &'static str,
}

const PG_0: Server = Server { pod: "pg-0", host: "pg-0.pg" };

/// A row that was acknowledged.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// Its number.
    pub n: u64,
    /// When it was sent, in seconds since 1970.
    pub sent: f64,
    /// When its acknowledgement arrived, in seconds since 1970.
    pub at: f64,
}

impl Row {
    /// Reads a line `ack N SENT AT` of the client's log.
    fn parse(line: &str) -> Option<Self> {
        let ["ack", n, sent, at] = line.split(' ').collect::<Vec<_>>()[..] else { return None };
        Some(Self { n: n.parse().ok()?, sent: sent.parse().ok()?, at: at.parse().ok()? })
    }
}

/// The contents of the client's log.
#[derive(Clone, Debug, Default)]
pub struct Record {
    /// Rows that were sent, acknowledged or not.
    pub sent: BTreeSet<u64>,
    /// Acknowledged rows, in order.
    pub acknowledged: Vec<Row>,
}

impl<'a> Ledger<'a> {
    /// Starts the client on `node`; the database `pg-0` must be ready.
    ///
    /// # Errors
    /// If kubectl fails.
    pub fn start(cluster: &'a Fixture, namespace: &'a Namespace, node: &str) -> Result<Self> {
        Self::of(PG_0, cluster, namespace, node, "ledger")
    }

    /// Like [`Self::start`], for a database that stays on its node. The client keeps one connection.
    ///
    /// # Errors
    /// If kubectl fails.
    pub fn connected(cluster: &'a Fixture, namespace: &'a Namespace, node: &str) -> Result<Self> {
        Self::launch(CONNECTED_LOOP, PG_0, cluster, namespace, node, "ledger")
    }

    /// Like [`Self::start`], for another database than `pg-0`. `name` has lower-case letters and digits.
    ///
    /// # Errors
    /// If kubectl fails.
    pub fn of(
        server: Server,
        cluster: &'a Fixture,
        namespace: &'a Namespace,
        node: &str,
        name: &str,
    ) -> Result<Self> {
        Self::launch(LOOP, server, cluster, namespace, node, name)
    }

    /// Starts a client that tries ten rows a second, and does not wait for one before the next.
    ///
    /// # Errors
    /// If kubectl fails.
    pub fn eager(
        server: Server,
        cluster: &'a Fixture,
        namespace: &'a Namespace,
        node: &str,
    ) -> Result<Self> {
        Self::launch(EAGER_LOOP, server, cluster, namespace, node, "ledger")
    }

    fn launch(
        script: &str,
        server: Server,
        cluster: &'a Fixture,
        namespace: &'a Namespace,
        node: &str,
        name: &str,
    ) -> Result<Self> {
        let pod = serde_json::json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
            "spec": {
                "nodeName": node, "terminationGracePeriodSeconds": 0,
                "containers": [{"name": "ledger", "image": cluster.postgres, "command": ["bash", "-c", script, name, server.host],
                                "imagePullPolicy": "IfNotPresent"}],
            },
        });
        let psql = [
            "exec",
            "-n",
            &namespace.name,
            server.pod,
            "--",
            "psql",
            "-U",
            "postgres",
            "-qtAX",
            "-c",
        ];
        let table = format!("create table if not exists {name} (n bigint primary key)");
        cluster.kubectl(&[&psql[..], &[table.as_str()]].concat())?;
        namespace.apply(&pod.to_string())?;
        let ledger = Self { cluster, namespace: &namespace.name, name: name.to_owned(), server };
        ledger.after(0.0, TIMEOUT).context("the ledger's first row")?;
        Ok(ledger)
    }

    /// Reads the client's log so far.
    ///
    /// # Errors
    /// If kubectl fails.
    pub fn record(&self) -> Result<Record> {
        let text = self.log()?;
        let mut record = Record::default();
        for line in text.lines() {
            if let Some(n) = line.strip_prefix("sent ") {
                record.sent.insert(n.parse()?);
            } else if line.starts_with("ack ") {
                let row = Row::parse(line).with_context(|| format!("a malformed line: {line}"))?;
                record.acknowledged.push(row);
            }
        }
        Ok(record)
    }

    fn log(&self) -> Result<String> {
        self.cluster.kubectl(&["logs", "-n", self.namespace, &self.name, "--tail=-1"])
    }

    /// Returns the log lines of failed attempts, for diagnostics.
    ///
    /// # Errors
    /// If kubectl fails.
    pub fn failures(&self) -> Result<String> {
        let text = self.log()?;
        let failed = text.lines().filter(|line| line.starts_with("fail "));
        Ok(failed.collect::<Vec<_>>().join("\n"))
    }

    /// Waits until a row that was sent after `time` is acknowledged, and returns when that
    /// happened. Earlier rows do not count, because they may have been committed before `time` and
    /// logged late.
    ///
    /// # Errors
    /// If there is none in time.
    pub fn after(&self, time: f64, timeout: Duration) -> Result<f64> {
        let found = crate::poll(timeout, || self.follow_until_row_after(time));
        found
            .map(|row| row.at)
            .with_context(|| format!("no row was acknowledged within {timeout:?}"))
    }

    /// Follows the log for a few seconds. Starting kubectl again and again would take the CPU from
    /// the failover that is being timed.
    fn follow_until_row_after(&self, time: f64) -> Option<Row> {
        let mut kubectl = Command::new(self.cluster.program());
        kubectl.args([
            "logs",
            "-n",
            self.namespace,
            &self.name,
            "--follow",
            "--request-timeout=10s",
        ]);
        kubectl.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = kubectl.spawn().ok()?;
        let lines = BufReader::new(child.stdout.take()?).lines().map_while(Result::ok);
        let found = lines.filter_map(|line| Row::parse(&line)).find(|row| row.sent > time);
        let _ = child.kill();
        let _ = child.wait();
        found
    }

    /// Checks that the table has every acknowledged row and no row that was never sent.
    /// Then deletes the client and returns its log.
    ///
    /// # Errors
    /// If a row is lost or was never sent, or if kubectl fails.
    pub fn audit(self) -> Result<Record> {
        let before = self.record()?;
        let psql = [
            "exec",
            "-n",
            self.namespace,
            self.server.pod,
            "--",
            "psql",
            "-U",
            "postgres",
            "-qtAX",
            "-c",
        ];
        let select = format!("select n from {}", self.name);
        let rows = self.cluster.kubectl(&[&psql[..], &[select.as_str()]].concat())?;
        let rows: BTreeSet<u64> = rows.lines().map(str::parse).collect::<Result<_, _>>()?;
        let acknowledged = before.acknowledged.iter().map(|row| row.n);
        let lost: Vec<u64> = acknowledged.filter(|n| !rows.contains(n)).collect();
        ensure!(lost.is_empty(), "acknowledged rows were lost: {lost:?}");
        // A `sent` line can reach the log after its row has reached the table.
        let found = crate::poll(TIMEOUT, || {
            let after = self.record().ok()?;
            rows.is_subset(&after.sent).then_some(after)
        });
        let record = found.context("rows are in the table that were never sent")?;
        self.cluster.kubectl(&[
            "delete",
            "pod",
            "-n",
            self.namespace,
            &self.name,
            "--wait=false",
        ])?;
        Ok(record)
    }
}
