//! A replicator as a child process on the loopback interface. A test that needs network namespaces,
//! emulated disks or the CSI plugins uses a lab instead.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Error, Result};
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use types::ClusterId;

/// How many lines of its log a daemon prints when its test fails.
const LAST_LINES: usize = 60;

/// The settings and files of a node, and its process while it runs. It is killed on drop.
pub struct Daemon {
    pub node: u64,
    pub control_address: String,
    data_address: String,
    /// The control addresses of the initial voters, by node. Empty for a cluster of one node.
    pub peers: BTreeMap<u64, String>,
    /// The pool's file, or `none`.
    pub pool: PathBuf,
    program: PathBuf,
    home: PathBuf,
    options: BTreeMap<&'static str, String>,
    process: Option<Child>,
}

/// A free address. It avoids the ephemeral ports (32,768 and up), where an outgoing connection could
/// take the port of a node that is briefly down.
fn free_address() -> String {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    // Each test program has a loopback address of its own, for the same reason.
    let host = Ipv4Addr::from((127 << 24) | std::process::id());
    loop {
        let port = 20_000 + NEXT.fetch_add(1, Ordering::Relaxed) % 2_000;
        let address = format!("{host}:{port}");
        if TcpListener::bind(&address).is_ok() {
            return address;
        }
    }
}

impl Daemon {
    /// A node that is not started yet, with all its files in the existing directory `home`. The
    /// caller formats [`Self::pool`].
    #[must_use]
    pub fn new(program: &Path, home: &Path, cluster: ClusterId, node: u64) -> Self {
        Self {
            node,
            control_address: free_address(),
            data_address: free_address(),
            peers: BTreeMap::new(),
            pool: home.join("pool"),
            program: program.to_owned(),
            home: home.to_owned(),
            options: BTreeMap::from([("cluster", cluster.to_string())]),
            process: None,
        }
    }

    /// Sets a command-line option, which is named without its dashes, for the next start.
    pub fn set(&mut self, option: &'static str, value: impl ToString) {
        self.options.insert(option, value.to_string());
    }

    /// Gives the node new addresses, in its own settings only.
    pub fn readdress(&mut self) {
        self.control_address = free_address();
        self.data_address = free_address();
        if let Some(own) = self.peers.get_mut(&self.node) {
            own.clone_from(&self.control_address);
        }
    }

    /// Copies the data directory and the pool, as a snapshot of the machine would, and gives the
    /// copy other addresses. The daemon must not be writing.
    pub fn copy(&self) -> Result<Self> {
        let home = self.home.with_extension("copy");
        if !Command::new("cp").arg("-a").arg(&self.home).arg(&home).status()?.success() {
            return Err(Error::other(format!("cannot copy {}", self.home.display())));
        }
        let mut copy = Self::new(&self.program, &home, ClusterId::default(), self.node);
        copy.options.clone_from(&self.options);
        copy.peers.clone_from(&self.peers);
        copy.readdress();
        Ok(copy)
    }

    #[must_use]
    pub fn data_dir(&self) -> PathBuf {
        self.home.join("data")
    }

    /// The Unix socket of the control API.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.home.join("c.sock")
    }

    /// [`Self::socket`] as a client's endpoint.
    #[must_use]
    pub fn endpoint(&self) -> String {
        format!("unix://{}", self.socket().display())
    }

    /// The command line, without the program.
    #[must_use]
    pub fn arguments(&self) -> Vec<String> {
        let mut arguments = vec![
            format!("--node={}", self.node),
            format!("--control-address={}", self.control_address),
            format!("--data-address={}", self.data_address),
            format!("--control-socket={}", self.socket().display()),
            format!("--data-dir={}", self.data_dir().display()),
            format!("--pool={}", self.pool.display()),
        ];
        for (node, address) in &self.peers {
            arguments.push(format!("--peers={node}={address}"));
        }
        for (option, value) in &self.options {
            arguments.push(format!("--{option}={value}"));
        }
        arguments
    }

    /// Starts the process with an empty log. It does not wait until the daemon is ready.
    pub fn start(&mut self) -> Result<()> {
        if self.process.is_some() {
            return Err(Error::other(format!("node {} is running already", self.node)));
        }
        let log = File::create(self.home.join("log"))?;
        let mut command = Command::new(&self.program);
        command.args(self.arguments()).stdout(Stdio::null()).stderr(log);
        self.process = Some(command.spawn()?);
        Ok(())
    }

    /// What the daemon has written to standard error since its last start.
    #[must_use]
    pub fn log(&self) -> String {
        fs::read_to_string(self.home.join("log")).unwrap_or_default()
    }

    fn process(&mut self) -> Result<&mut Child> {
        self.process.as_mut().ok_or_else(|| Error::other("the daemon is not running"))
    }

    pub fn pid(&mut self) -> Result<Pid> {
        Ok(Pid::from_raw(self.process()?.id().cast_signed()))
    }

    pub fn signal(&mut self, signal: Signal) -> Result<()> {
        Ok(kill(self.pid()?, signal)?)
    }

    /// The exit status, if the process has ended. It can then be started again.
    pub fn try_wait(&mut self) -> Result<Option<ExitStatus>> {
        let status = self.process()?.try_wait()?;
        if status.is_some() {
            self.process = None;
        }
        Ok(status)
    }

    fn end(&mut self, signal: Signal) -> Result<ExitStatus> {
        self.signal(signal)?;
        let status = self.process()?.wait()?;
        self.process = None;
        Ok(status)
    }

    /// Ends the daemon with SIGKILL, and waits for its exit.
    pub fn kill(&mut self) -> Result<()> {
        self.end(Signal::SIGKILL).map(drop)
    }

    /// Shuts the daemon down with SIGTERM, and waits for its exit.
    ///
    /// # Errors
    /// If it reports a failure. The error has the last line of its log.
    pub fn stop(&mut self) -> Result<()> {
        let status = self.end(Signal::SIGTERM)?;
        if status.success() {
            return Ok(());
        }
        Err(Error::other(format!("{status}: {}", self.log().lines().last().unwrap_or_default())))
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.kill();
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<&str> = log.lines().collect();
            let last = &lines[lines.len().saturating_sub(LAST_LINES)..];
            eprintln!("--- the log of node {}\n{}", self.node, last.join("\n"));
        }
    }
}
