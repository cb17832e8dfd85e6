//! Runs Debian's PostgreSQL on a lab node the way a pod would: in the node's network namespace, as
//! user postgres, with its data on the published volume.
//!
//! Each server has its own PID and IPC namespaces. Otherwise its lock file check would see the
//! processes of the server on another node, which it could not do on separate machines. `fsync`,
//! `full_page_writes` and `synchronous_commit` are on.

use crate::daemons::spawn;
use crate::exec::run_async;
use crate::layout::{Layout, POSTGRES_PORT};
use crate::process::{EXIT_TIMEOUT, ProcessId, kill_all, only_child, wait_until};
use anyhow::{Context as _, Result, bail, ensure};
use nix::sys::signal::Signal;
use nix::unistd::{User, chown};
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::process::Command;
use tokio::time::{Instant, sleep};
use tokio_postgres::NoTls;

const USER: &str = "postgres";
/// Timeout for a clean shutdown, which includes a checkpoint.
const STOP_TIMEOUT: Duration = Duration::from_secs(600);

/// Settings appended to `postgresql.conf` when the database is created.
const SETTINGS: &str = "
fsync = on
full_page_writes = on
synchronous_commit = on
shared_buffers = 128MB
# The volume of 1 GiB holds tables and WAL; the default WAL size of 1 GB would fill it.
max_wal_size = 256MB
min_wal_size = 80MB
# Keeps all shared memory in the server's IPC namespace, so that it is freed with the server.
dynamic_shared_memory_type = sysv
max_connections = 100
log_line_prefix = '%m [%p] '
";

/// A PostgreSQL server on a node, running or not.
#[derive(Clone, Debug)]
pub struct Postgres {
    layout: Layout,
    node: u64,
    data: PathBuf,
    binaries: PathBuf,
    /// The control group that limits the server's memory, if there is one.
    group: Option<PathBuf>,
    process: Option<ProcessId>,
}

impl Postgres {
    /// A server on `node` whose data directory is `pgdata` on the volume published at `volume`.
    ///
    /// # Errors
    /// If no PostgreSQL is installed.
    pub fn new(layout: &Layout, node: u64, volume: &Path) -> Result<Self> {
        Ok(Self {
            layout: layout.clone(),
            node,
            data: volume.join("pgdata"),
            binaries: binaries()?,
            group: None,
            process: None,
        })
    }

    /// The layout of the server's lab.
    #[must_use]
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Directory of the Unix socket.
    #[must_use]
    pub fn socket_dir(&self) -> PathBuf {
        self.layout.node_dir(self.node).join("pg")
    }

    /// The server's log.
    #[must_use]
    pub fn log(&self) -> PathBuf {
        self.layout.log_dir(self.node).join("postgres.log")
    }

    /// As [`tool`].
    #[must_use]
    pub fn tool(&self, namespace: &str, program: &str) -> Command {
        command(&self.binaries, namespace, program)
    }

    /// Returns a command for a client program that connects through the server's Unix socket.
    #[must_use]
    pub fn local_tool(&self, program: &str) -> Command {
        let mut command = self.tool(&self.layout.namespace(self.node), program);
        command.env("PGHOST", self.socket_dir()).env("PGUSER", USER).env("PGDATABASE", USER);
        command
    }

    /// Runs `initdb` with data checksums and otherwise default settings.
    ///
    /// # Errors
    /// If `initdb` fails.
    pub async fn initdb(&self) -> Result<()> {
        fs::create_dir(&self.data).with_context(|| format!("creating {}", self.data.display()))?;
        chown_to_postgres(&self.data)?;
        let mut initdb = self.tool(&self.layout.namespace(self.node), "initdb");
        initdb.args(["--data-checksums", "--auth=trust", "--encoding=UTF8", "--locale=C", "-D"]);
        initdb.arg(&self.data);
        run_async(initdb).await.map(drop)
    }

    /// Runs `initdb`, allows clients on the lab's network, and applies settings for a small volume.
    ///
    /// # Errors
    /// If `initdb` fails.
    pub async fn init(&self) -> Result<()> {
        self.initdb().await?;
        let append = |name: &str, text: &str| -> Result<()> {
            let path = self.data.join(name);
            let before = fs::read_to_string(&path)?;
            fs::write(&path, before + text).with_context(|| format!("writing {}", path.display()))
        };
        append("postgresql.conf", SETTINGS)?;
        // Trust is safe, because the lab's network is not reachable from outside.
        append("pg_hba.conf", &format!("host all all {}/24 trust\n", self.layout.hub_address()))
    }

    /// From its next start on, limits the server's memory, including its share of the page cache.
    ///
    /// # Errors
    /// If the kernel has no memory controller.
    pub fn limit_memory(&mut self, bytes: u64) -> Result<()> {
        let root = Path::new("/sys/fs/cgroup");
        let is_v2 = root.join("cgroup.controllers").exists();
        let (hierarchy, limit) = if is_v2 {
            (root.to_owned(), "memory.max")
        } else {
            (root.join("memory"), "memory.limit_in_bytes")
        };
        // The lab removes its group.
        let group = hierarchy.join(self.layout.group());
        fs::create_dir_all(&group)
            .and_then(|()| fs::write(group.join(limit), bytes.to_string()))
            .with_context(|| format!("setting {limit} of {}", group.display()))?;
        self.group = Some(group);
        Ok(())
    }

    /// Starts the server without waiting for it; see [`Postgres::wait_ready`].
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn start(&mut self) -> Result<()> {
        fs::create_dir_all(self.socket_dir())?;
        chown_to_postgres(&self.socket_dir())?;
        let mut arguments: Vec<OsString> =
            ["--ipc", "--pid", "--fork", "--kill-child=SIGKILL"].map(OsString::from).into();
        if let Some(group) = &self.group {
            arguments.extend(
                ["sh", "-ec", r#"echo $$ >"$0/cgroup.procs"; exec "$@""#].map(OsString::from),
            );
            arguments.push(group.into());
        }
        arguments.extend(as_postgres().into_iter().map(OsString::from));
        // The user postgres may not be allowed into the caller's directory, such as one below /root.
        arguments.extend(["env", "--chdir=/"].map(OsString::from));
        arguments.push(self.binaries.join("postgres").into());
        arguments.push("-D".into());
        arguments.push(self.data.clone().into());
        let mut listen = OsString::from("--unix_socket_directories=");
        listen.push(self.socket_dir());
        arguments.push(listen);
        arguments.push(format!("--listen_addresses={}", self.layout.address(self.node)).into());
        arguments.push(format!("--port={POSTGRES_PORT}").into());
        let namespace = self.layout.namespace(self.node);
        self.process = Some(spawn(&namespace, Path::new("unshare"), &arguments, &self.log())?);
        Ok(())
    }

    /// Waits until the server accepts connections.
    ///
    /// # Errors
    /// If the server exits, or is not ready within `limit`.
    pub async fn wait_ready(&self, limit: Duration) -> Result<()> {
        let end = Instant::now() + limit;
        while self.connect().await.is_err() {
            let alive = self.process.is_some_and(ProcessId::is_alive);
            if !alive || Instant::now() >= end {
                let last = crate::daemons::log_tail(&self.layout, self.node, "postgres");
                bail!("PostgreSQL on node {} is not ready; {last}", self.node);
            }
            sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    /// Connects through the Unix socket.
    ///
    /// # Errors
    /// If the server refuses the connection.
    pub async fn connect(&self) -> Result<tokio_postgres::Client> {
        connect(&self.socket_dir()).await
    }

    /// Requests a fast shutdown, which writes a checkpoint, and waits for it.
    ///
    /// # Errors
    /// If the server does not exit.
    pub fn stop(&mut self) -> Result<()> {
        let Some(process) = self.process else { return Ok(()) };
        if let Some(server) = only_child(process.pid) {
            server.signal(Signal::SIGINT)?;
        }
        ensure!(
            wait_until(STOP_TIMEOUT, || !process.is_alive()),
            "PostgreSQL on node {} did not stop within {STOP_TIMEOUT:?}",
            self.node
        );
        self.process = None;
        Ok(())
    }

    /// Kills the server and all its processes, as the loss of a pod's sandbox would.
    ///
    /// # Errors
    /// If a process does not exit.
    pub fn kill(&mut self) -> Result<()> {
        let Some(process) = self.process.take() else { return Ok(()) };
        // The server is the init process of its PID namespace, so its death kills all the others.
        let mut both: Vec<ProcessId> = only_child(process.pid).into_iter().collect();
        both.push(process);
        kill_all(&both, EXIT_TIMEOUT)
    }

    /// Checks every table and index with `pg_amcheck`.
    ///
    /// # Errors
    /// If it finds corruption.
    pub async fn amcheck(&self) -> Result<()> {
        let mut check = self.local_tool("pg_amcheck");
        check.args(["--install-missing", "--heapallindexed", "--jobs=2"]);
        let output = run_async(check).await?;
        ensure!(output.trim().is_empty(), "pg_amcheck found: {output}");
        Ok(())
    }

    /// Whether the server is running.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        self.process.is_some_and(ProcessId::is_alive)
    }

    /// Verifies every page checksum of a server that was stopped.
    ///
    /// # Errors
    /// If `pg_checksums` finds a bad one.
    pub async fn verify_checksums(&self) -> Result<()> {
        let mut check = self.tool(&self.layout.namespace(self.node), "pg_checksums");
        check.arg("--check").arg("-D").arg(&self.data);
        run_async(check).await.map(drop)
    }
}

/// Returns when the server behind `client` started, on the lab's clock.
pub(crate) async fn start_time(client: &tokio_postgres::Client) -> Result<types::Instant> {
    let query = "select (extract(epoch from pg_postmaster_start_time()) * 1000000)::bigint";
    let micros: i64 = client.query_one(query, &[]).await?.try_get(0)?;
    let nanos = i128::from(micros) * 1_000 + crate::clock::boottime_minus_realtime();
    Ok(types::Instant(u64::try_from(nanos).context("the server's start time is before boot")?))
}

/// Connects through the Unix socket in `socket_dir`.
///
/// # Errors
/// If no server accepts the connection.
pub async fn connect(socket_dir: &Path) -> Result<tokio_postgres::Client> {
    let (client, connection) = tokio_postgres::Config::new()
        .host_path(socket_dir)
        .user(USER)
        .dbname(USER)
        .connect_timeout(Duration::from_secs(60))
        .connect(NoTls)
        .await?;
    // The task ends when the client is dropped. Its errors surface in the client's calls.
    tokio::spawn(connection);
    Ok(client)
}

/// Returns a command that runs a PostgreSQL client program as user postgres in `namespace`.
///
/// # Errors
/// If no PostgreSQL is installed.
pub fn tool(namespace: &str, program: &str) -> Result<Command> {
    Ok(command(&binaries()?, namespace, program))
}

fn command(binaries: &Path, namespace: &str, program: &str) -> Command {
    let mut command = Command::new("nsenter");
    command
        .arg(format!("--net={}", Layout::namespace_path(namespace).display()))
        .args(as_postgres())
        .arg(binaries.join(program))
        .current_dir("/");
    command
}

fn as_postgres() -> [&'static str; 5] {
    ["setpriv", "--reuid=postgres", "--regid=postgres", "--init-groups", "--"]
}

/// Gives a file to the user as which the server runs.
///
/// # Errors
/// If PostgreSQL is not installed.
pub fn chown_to_postgres(path: &Path) -> Result<()> {
    let user = User::from_name(USER)?.context("there is no user postgres: install postgresql")?;
    chown(path, Some(user.uid), Some(user.gid))
        .with_context(|| format!("changing the owner of {} to {USER}", path.display()))
}

/// Returns the `bin` directory of the newest installed PostgreSQL that includes `pg_amcheck`.
fn binaries() -> Result<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").map(|entries| {
        let version = |path: &PathBuf| path.file_name()?.to_str()?.parse::<u32>().ok();
        let mut paths: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
        paths.retain(|path| version(path).is_some() && path.join("bin/pg_amcheck").is_file());
        paths.sort_by_key(version);
        paths
    });
    let newest = versions.ok().and_then(|paths| paths.last().cloned());
    let newest = newest.context("no PostgreSQL 14 or newer in /usr/lib/postgresql")?;
    Ok(newest.join("bin"))
}
