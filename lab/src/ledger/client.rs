//! The ledger's client process.

use super::Files;
use crate::journal::Journal;
use anyhow::{Context as _, Result};
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::{JoinSet, block_in_place};
use tokio::time::{interval, sleep, timeout};
use tokio_postgres::types::ToSql;
use tokio_postgres::{Client, NoTls};

/// The interval between connection attempts, and between checks of the database's address.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for the TCP connection. It is short so that SYN backoff does not add to an outage.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the whole login, which can be slow on a busy machine.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);
const INSERT: &str = "insert into ledger values ($1, $2)";

/// Arguments of the client process.
#[derive(Clone, Debug, clap::Args)]
pub struct Arguments {
    /// Directory of its files; `target` in it holds the database's IP:PORT.
    #[arg(long)]
    pub dir: PathBuf,
    /// Number of connections, each of which inserts one row at a time.
    #[arg(long, default_value_t = 2)]
    pub clients: u32,
}

/// Inserts rows until SIGTERM. A row whose outcome is unknown is not sent again.
///
/// # Errors
/// If writing its own files fails. Database errors are retried.
pub async fn run(arguments: Arguments) -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let files = Files::new(&arguments.dir);
    let mut clients = JoinSet::new();
    for client in 0..arguments.clients {
        clients.spawn(insert_forever(files.clone(), client));
    }
    tokio::select! {
        _ = terminate.recv() => Ok(()),
        Some(ended) = clients.join_next() => ended.context("a ledger client panicked")?,
    }
}

async fn insert_forever(files: Files, client: u32) -> Result<()> {
    let mut sent = Journal::open(&files.sent(client))?;
    let mut acknowledged = Journal::open(&files.acknowledged(client))?;
    let mut connections = Journal::open(&files.connections())?;
    let number = i32::try_from(client).context("client number")?;
    let mut seq: i64 = 0;
    loop {
        let Some(target) = target(&files) else {
            sleep(RETRY_INTERVAL).await;
            continue;
        };
        let connected = tokio::select! {
            connected = timeout(LOGIN_TIMEOUT, connect(target)) => connected,
            () = moved(&files, target) => continue,
        };
        let Ok(Ok(database)) = connected else {
            sleep(RETRY_INTERVAL).await;
            continue;
        };
        connections.note(&format!("{client} {target}"))?;
        loop {
            seq += 1;
            sent.note(&format!("{client} {seq}"))?;
            let row: [&(dyn ToSql + Sync); 2] = [&number, &seq];
            let outcome = tokio::select! {
                outcome = database.execute(INSERT, &row) => outcome,
                // A connection to the database's old address may hang forever.
                () = moved(&files, target) => break,
            };
            if outcome.is_err() {
                break;
            }
            block_in_place(|| acknowledged.note_durably(&format!("{client} {seq} {target}")))?;
        }
    }
}

fn target(files: &Files) -> Option<SocketAddr> {
    fs::read_to_string(files.target()).ok()?.trim().parse().ok()
}

async fn moved(files: &Files, from: SocketAddr) {
    let mut ticks = interval(RETRY_INTERVAL);
    while target(files) == Some(from) {
        ticks.tick().await;
    }
}

async fn connect(target: SocketAddr) -> Result<Client, tokio_postgres::Error> {
    let (client, connection) = tokio_postgres::Config::new()
        .host(target.ip().to_string())
        .port(target.port())
        .user("postgres")
        .dbname("postgres")
        .application_name("ledger")
        .connect_timeout(CONNECT_TIMEOUT)
        .connect(NoTls)
        .await?;
    // The task ends when the client is dropped. Its errors surface in the client's calls.
    tokio::spawn(connection);
    Ok(client)
}
