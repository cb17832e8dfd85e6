//! One NFS-Ganesha process: its configuration, its start and its end.

use crate::config::Config;
use crate::error::Error;
use crate::records::Records;
use crate::rpc::NFS_PORT;
use crate::threads::blocking;
use core::time::Duration;
use hostio::namespace::Network;
use nix::errno::Errno;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, SockaddrIn, connect, socket};
use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, ChildStderr, Command};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use types::VolumeId;

/// How long a silent client keeps its locks, and the longest grace period, in seconds.
const LEASE_SECONDS: u32 = 90;
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// A killed process takes longer only if it waits for the volume.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A server that listens in a namespace of its own. It is killed when this value is dropped, and
/// when this process dies.
#[derive(Debug)]
pub struct Ganesha {
    pub network: Network,
    pub records: Records,
    child: Child,
    /// Ends with the last line of the log.
    log: JoinHandle<String>,
}

impl Ganesha {
    /// Exports the mounted `volume`, and lets `sessions` reclaim their locks. When it returns, no
    /// earlier server of the volume on this node can execute a request any more.
    pub async fn start(
        config: &Config,
        volume: VolumeId,
        sessions: BTreeSet<u64>,
    ) -> Result<Self, Error> {
        let directory = config.server_directory(volume);
        let lock = lock(&directory).await.map_err(Error::io("lock", &directory))?;
        let inherited_lock = lock.try_clone().map_err(Error::io("lock", &directory))?;
        let export = config.export_path(volume);
        let recovery = directory.join("recovery");
        let restore = {
            let export = export.clone();
            let recovery = recovery.clone();
            move || Records::restore(volume, &export, &recovery, &sessions, lock)
        };
        let records =
            blocking(restore).await.map_err(Error::io("restore the NFS clients of", &export))?;

        let libraries = config.ganesha.join("lib");
        let grace = records.has_others(&BTreeSet::new()).await;
        let text = configuration(volume, &libraries, &export, &recovery, grace);
        let mut ganesha =
            Self::spawn(volume, &libraries, &directory, &text, inherited_lock, records)
                .map_err(Error::io("start the NFS server in", &config.ganesha))?;
        let create =
            || Ok(socket(AddressFamily::Inet, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?);
        let probe =
            ganesha.network.run(create).map_err(Error::io("probe the NFS server of", &export))?;
        let reason = tokio::select! {
            () = listening(probe) => return Ok(ganesha),
            reason = ganesha.exited() => reason,
            () = sleep(START_TIMEOUT) => format!("the NFS server did not start within {START_TIMEOUT:?}"),
        };
        Err(Error::Unavailable(reason))
    }

    fn spawn(
        volume: VolumeId,
        libraries: &Path,
        directory: &Path,
        configuration: &str,
        lock: File,
        records: Records,
    ) -> io::Result<Self> {
        let file = directory.join("ganesha.conf");
        fs::write(&file, configuration)?;
        // The loader would only warn of a missing shim.
        let shim = libraries.join("shim.so").canonicalize()?;
        let mut command = Command::new(libraries.join("ld.so"));
        command.arg("--library-path").arg(libraries).arg("--preload").arg(shim);
        command.arg(libraries.join("ganesha.nfsd"));
        command.args(["-F", "-x", "-L", "STDERR", "-f"]).arg(file);
        command.arg("-p").arg(directory.join("ganesha.pid"));
        // File handles contain the filesystem's UUID. libblkid must not take it from a cache, because
        // device names are reused.
        command.env_clear().env("BLKID_FILE", "/dev/null").env("MALLOC_ARENA_MAX", "2");
        command.env("DBUS_SYSTEM_BUS_ADDRESS", "unix:path=/dev/null");
        command.stdin(lock).stdout(Stdio::null()).stderr(Stdio::piped());
        command.current_dir("/").kill_on_drop(true);
        let network = Network::create()?;
        network.confine(command.as_std_mut());
        let mut child = command.spawn()?;
        let output = child.stderr.take().ok_or(io::ErrorKind::BrokenPipe)?;
        Ok(Self { network, records, child, log: tokio::spawn(copy_log(volume, output)) })
    }

    /// Completes with a description when the process has exited. It may complete only once.
    pub async fn exited(&mut self) -> String {
        let status = match self.child.wait().await {
            Ok(status) => status.to_string(),
            Err(error) => error.to_string(),
        };
        let last_line = (&mut self.log).await.unwrap_or_default();
        format!("the NFS server ended ({status}): {last_line}")
    }

    /// Kills the process. It has nothing to save, so every stop takes the path of a crash.
    pub async fn kill(mut self) {
        if timeout(EXIT_TIMEOUT, self.child.kill()).await.is_err() {
            tracing::warn!("the NFS server was killed, but still waits for the volume");
        }
    }
}

/// Completes when `probe` reaches the server. Linux lets a refused socket try again. Each new one would
/// need a thread in the namespace, which takes the processor from the servers that are starting.
async fn listening(probe: OwnedFd) {
    let address = SockaddrIn::from(SocketAddrV4::new(Ipv4Addr::LOCALHOST, NFS_PORT));
    // An attempt that a signal has interrupted may still succeed.
    while connect(probe.as_raw_fd(), &address).is_err_and(|errno| errno != Errno::EISCONN) {
        sleep(POLL_INTERVAL).await;
    }
}

/// Takes the lock that a server holds until its last thread has ended.
async fn lock(directory: &Path) -> io::Result<File> {
    let file = File::create(directory.join("lock"))?;
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) => sleep(POLL_INTERVAL).await,
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
}

async fn copy_log(volume: VolumeId, output: ChildStderr) -> String {
    let mut lines = BufReader::new(output).split(b'\n');
    let mut last = String::new();
    while let Ok(Some(line)) = lines.next_segment().await {
        last = String::from_utf8_lossy(&line).into_owned();
        // At every start, these threads complain about features that are not in use.
        let is_startup = last.contains("[main]") || last.contains("[dbus]");
        if is_startup && !last.contains(":CONFIG :CRIT") {
            tracing::debug!(%volume, "{last}");
        } else {
            tracing::info!(%volume, "{last}");
        }
    }
    last
}

fn configuration(
    volume: VolumeId,
    libraries: &Path,
    export: &Path,
    recovery: &Path,
    grace: bool,
) -> String {
    let instance = fastrand::u32(1..1 << 31);
    let graceless = !grace;
    format!(
        r#"NFS_CORE_PARAM {{
    # Bind_Addr is neither needed nor accepted in this namespace (findings/ganesha-bind-loopback.sh).
    Protocols = 4;
    Enable_UDP = false;
    Enable_RQUOTA = false;
    # With NLM, the grace period never ends early.
    Enable_NLM = false;
    Clustered = false;
    Plugins_Dir = {libraries:?};
    Allow_Set_Io_Flusher_Fail = true;
    # Clients resend their uncommitted writes when this changes. The default is the time in seconds.
    Unique_Server_Id = {instance};
    RPC_Ioq_ThrdMax = 16;
    # A loopback copies the data in any case.
    Tcp_Zerocopy_Enabled = false;
    Enable_NFS_Stats = false;
}}
NFSv4 {{
    Minor_Versions = 1;
    Lease_Lifetime = {LEASE_SECONDS};
    Grace_Period = {LEASE_SECONDS};
    Graceless = {graceless};
    Only_Numeric_Owners = true;
    UseGetpwnam = true;
    RecoveryBackend = fs;
    RecoveryRoot = {recovery:?};
    RecoverySkipIp = false;
    # Clients reclaim locks only from the same server. The default is the host name.
    Server_Scope = "{volume}";
    Server_Owner = "{volume}";
}}
NFS_KRB5 {{ Active_krb5 = false; }}
# The directory cache outgrows its limits, and the kernel has one already.
MDCACHE {{ Entries_HWMark = 2000; Cache_Size = 1021; Dir_Chunk_Enable = false; Dir_Chunk = 0; }}
EXPORT {{
    Export_Id = 1;
    Path = {export:?};
    Pseudo = /;
    Access_Type = RW;
    Squash = None;
    SecType = sys;
    Protocols = 4;
    Transports = TCP;
    FSAL {{ Name = VFS; }}
}}
"#
    )
}
