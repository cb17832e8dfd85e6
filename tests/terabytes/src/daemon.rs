//! A real daemon on the pool's file, as a cluster of one node.

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

const START_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The daemon is killed on drop.
pub struct Daemon {
    child: Child,
    programs: PathBuf,
    dir: PathBuf,
    /// From its start until it had created a volume.
    pub startup: Duration,
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

/// A free address on the loopback interface for each of a daemon's two ports.
pub fn addresses() -> Result<[String; 2]> {
    let [control, data] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0"));
    Ok([control?.local_addr()?.to_string(), data?.local_addr()?.to_string()])
}

impl Daemon {
    /// Starts a daemon on the file `pool` in `dir`, and waits until it serves.
    pub fn start(programs: &Path, dir: &Path, [control, data]: &[String; 2]) -> Result<Self> {
        File::open(dir.join("pool"))?.sync_all()?;
        let log = File::create(dir.join("log"))?;
        let began = Instant::now();
        let child = Command::new(programs.join("replicator"))
            .args(["--node", "1", "--cluster", &kit::ids::CLUSTER.to_string()])
            .args(["--control-address", control, "--data-address", data])
            .args([
                Path::new("--data-dir"),
                &dir.join("data"),
                Path::new("--pool"),
                &dir.join("pool"),
            ])
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .with_context(|| format!("starting the replicator in {}", programs.display()))?;
        let mut daemon =
            Self { child, programs: programs.into(), dir: dir.into(), startup: Duration::ZERO };
        while let Err(error) = daemon.create(&format!("probe-{}", daemon.child.id()), 1 << 20) {
            let hopeful = daemon.child.try_wait()?.is_none() && began.elapsed() < START_TIMEOUT;
            ensure!(hopeful, "{error}\n{}", fs::read_to_string(dir.join("log"))?);
            std::thread::sleep(POLL_INTERVAL);
        }
        daemon.startup = began.elapsed();
        Ok(daemon)
    }

    /// Creates a volume of `size` bytes. Returns how long the command took.
    pub fn create(&self, name: &str, size: u64) -> Result<Duration> {
        let socket = self.dir.join("data/control.sock");
        let began = Instant::now();
        // The command would back off for longer than the daemon takes to start.
        std::os::unix::net::UnixStream::connect(&socket)?;
        let output = Command::new(self.programs.join("holdfast"))
            .env("HOLDFAST_ENDPOINTS", format!("unix://{}", socket.display()))
            .args(["volume", "create", name, "--repl", "1", "--size", &size.to_string()])
            .output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(began.elapsed())
    }

    /// The peak of its resident memory, in bytes.
    pub fn peak_memory(&self) -> Result<u64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id()))?;
        let kib = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1);
        Ok(kib.context("the daemon has exited")?.parse::<u64>()? << 10)
    }
}
