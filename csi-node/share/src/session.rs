//! This node as a client of one share.
//!
//! A session has a directory in memory, from which the next process resumes it. `network` in it is
//! the namespace of its NFS mount, and stays until the kernel has dropped that filesystem.
//! `session.json` exists while the volume is staged.

use crate::error::Error;
use crate::mounts::{self, NONE};
use crate::stopped_pods;
use crate::threads::{self, blocking};
use crate::uplink::{Dialer, Route, Uplink};
use core::time::Duration;
use hostio::killed::blocks_only_killed;
use hostio::mountinfo::{Mount, MountTable};
use hostio::namespace::{Network, OWN_NETWORK};
use nix::mount::{MsFlags, mount};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use types::VolumeId;

const NETWORK: &str = "network";
const SAVED: &str = "session.json";

/// Linux renews its lease only after two thirds of it, which would leave 30 s for an outage.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// A server that has not answered for this long is not merely failing over.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// A staged share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The staging path.
    pub path: PathBuf,
    pub state: State,
}

/// What happens to the requests of a share's mounts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    /// They reach the server.
    Connected,
    /// They wait, for this reason.
    Waiting(String),
    /// They fail with EIO, permanently.
    Ended,
}

/// The contents of `session.json`, which the next release must be able to read.
#[derive(Serialize, Deserialize)]
pub struct Saved {
    pub volume: VolumeId,
    pub number: u64,
    /// The staging path.
    pub path: PathBuf,
    /// What this node needs to become the server: the plugin's settings, and the volume's key.
    pub settings: String,
    pub key: Option<Vec<u8>>,
}

/// The namespace of a session, with the uplink that runs in it.
#[derive(Clone)]
struct Endpoint {
    directory: PathBuf,
    network: Network,
    route: watch::Sender<Route>,
    link: watch::Receiver<Result<(), String>>,
}

impl Endpoint {
    fn open(directory: &Path, dialer: Dialer) -> io::Result<Self> {
        let network = Network::open(&directory.join(NETWORK))?;
        let reason = "waiting for the local replicator to name the server".to_owned();
        let route = watch::Sender::new(Route::Wait(reason.clone()));
        let (reports, link) = watch::channel(Err(reason));
        let uplink =
            Uplink { dialer, network: network.clone(), route: route.subscribe(), link: reports };
        threads::relay()?.spawn(uplink.run());
        Ok(Self { directory: directory.to_owned(), network, route, link })
    }

    fn is_unused(&self) -> bool {
        mounts::nfs_devices(&self.network).is_ok_and(|devices| devices.is_empty())
    }

    async fn unused(&self) {
        let mut interval = Duration::from_millis(10);
        while !self.is_unused() {
            sleep(interval).await;
            interval = MAX_POLL_INTERVAL.min(interval * 2);
        }
    }

    /// Fails all requests, and removes the directory as soon as no mount needs it.
    fn close(self) {
        self.route.send_replace(Route::Ended);
        if self.is_unused() {
            return mounts::remove_from_memory(&self.directory);
        }
        tokio::spawn(async move {
            self.unused().await;
            mounts::remove_from_memory(&self.directory);
        });
    }
}

struct ServerError {
    status: tonic::Status,
    /// Whether a stage should report it at once, instead of waiting for a server.
    fails_stage: bool,
}

pub struct Session {
    pub saved: Saved,
    endpoint: Endpoint,
    /// Whether the keepalive has waited for [`STALL_TIMEOUT`].
    stalled: AtomicBool,
    /// Why this node's last attempt to serve has failed.
    server_error: watch::Sender<Option<ServerError>>,
}

impl Session {
    /// Creates a session in a new directory below `parent`.
    pub fn create(parent: &Path, saved: Saved, dialer: Dialer) -> Result<Arc<Self>, Error> {
        let directory = parent.join(format!("{}.{}", saved.volume, saved.number));
        let create = || {
            mounts::create_in_memory(&directory)?;
            let pinned = directory.join(NETWORK);
            fs::write(&pinned, "")?;
            let pin = || Ok(mount(Some(OWN_NETWORK), &pinned, NONE, MsFlags::MS_BIND, NONE)?);
            Network::create()?.run(pin)?;
            fs::write(directory.join(SAVED), serde_json::to_vec(&saved)?)?;
            Endpoint::open(&directory, dialer)
        };
        let endpoint = create().inspect_err(|_| mounts::remove_from_memory(&directory));
        Ok(Self::start(saved, endpoint.map_err(Error::io("create", &directory))?))
    }

    /// Resumes the session of an earlier process, or cleans up after it if it is not staged.
    pub fn resume(directory: &Path, dialer: Dialer) -> io::Result<Option<Arc<Self>>> {
        let filesystem = nix::sys::statfs::statfs(&directory.join(NETWORK));
        if !filesystem.is_ok_and(|found| found.filesystem_type() == nix::sys::statfs::NSFS_MAGIC) {
            mounts::remove_from_memory(directory);
            return Ok(None);
        }
        let endpoint = Endpoint::open(directory, dialer)?;
        let json = fs::read(directory.join(SAVED)).unwrap_or_default();
        let Ok(saved) = serde_json::from_slice(&json) else {
            endpoint.close();
            return Ok(None);
        };
        Ok(Some(Self::start(saved, endpoint)))
    }

    fn start(saved: Saved, endpoint: Endpoint) -> Arc<Self> {
        let server_error = watch::Sender::new(None);
        let session = Arc::new(Self { saved, endpoint, stalled: false.into(), server_error });
        let running = Arc::clone(&session);
        tokio::spawn(async move {
            tokio::select! {
                () = running.ended() => {}
                () = running.keep_alive() => {}
            }
        });
        session
    }

    /// Changes where requests go, unless the session has ended.
    pub fn route(&self, new: Route) {
        self.endpoint.route.send_if_modified(|route| {
            if *route == Route::Ended || *route == new {
                return false;
            }
            let Saved { volume, number: session, .. } = &self.saved;
            match &new {
                Route::Wait(reason) => tracing::info!(%volume, session, "requests wait: {reason}"),
                Route::Server(server) => {
                    tracing::info!(%volume, session, "node {} serves", server.name);
                    self.clear_server_error();
                }
                Route::Ended => tracing::info!(%volume, session, "the session has ended"),
            }
            *route = new;
            true
        });
    }

    pub fn has_ended(&self) -> bool {
        *self.endpoint.route.borrow() == Route::Ended
    }

    async fn ended(&self) {
        let _ = self.endpoint.route.subscribe().wait_for(|route| *route == Route::Ended).await;
    }

    /// Records why this node cannot attach the volume. Another node may be about to serve it.
    pub fn set_attach_error(&self, error: &Error) {
        self.server_error
            .send_replace(Some(ServerError { status: error.to_status(), fails_stage: false }));
    }

    /// Records why this node cannot serve the volume that it has attached.
    pub fn set_serve_error(&self, error: &Error) {
        self.server_error
            .send_replace(Some(ServerError { status: error.to_status(), fails_stage: true }));
    }

    pub fn clear_server_error(&self) {
        self.server_error.send_replace(None);
    }

    pub fn state(&self) -> State {
        if self.has_ended() {
            return State::Ended;
        }
        match (&*self.endpoint.link.borrow(), &*self.server_error.borrow()) {
            (Err(reason), None) => State::Waiting(reason.clone()),
            (Err(reason), Some(error)) => State::Waiting(format!(
                "{reason}; this node could not serve: {}",
                error.status.message()
            )),
            (Ok(()), _) if self.stalled.load(Ordering::Relaxed) => {
                State::Waiting("the NFS server is connected, but does not answer".to_owned())
            }
            (Ok(()), _) => State::Connected,
        }
    }

    /// Waits for a server, and mounts the share at the staging path.
    pub async fn mount(&self, flags: MsFlags, options: &str) -> Result<(), Error> {
        let mut link = self.endpoint.link.clone();
        let cannot_serve = async {
            let mut errors = self.server_error.subscribe();
            loop {
                if let Some(ServerError { status, fails_stage: true }) =
                    &*errors.borrow_and_update()
                {
                    return status.clone();
                }
                let _ = errors.changed().await;
            }
        };
        tokio::select! {
            biased;
            () = self.ended() => return Err(Error::Ended),
            _ = link.wait_for(Result::is_ok) => {}
            status = cannot_serve => return Err(status.into()),
        }
        let network = self.endpoint.network.clone();
        mounts::mount_nfs(network, self.saved.number, &self.saved.path, flags, options).await?;
        if let Err(error) = mounts::raise_read_ahead(&self.endpoint.network) {
            tracing::warn!(volume = %self.saved.volume, %error, "cannot raise the read-ahead; large reads will be slower");
        }
        Ok(())
    }

    /// The staging mount and its bind mounts, the newest first.
    pub fn mounts(&self) -> Result<Vec<Mount>, Error> {
        let devices = mounts::nfs_devices(&self.endpoint.network)
            .map_err(Error::io("list the mounts of", &self.endpoint.directory))?;
        let table = MountTable::read()?;
        let all = table.below(Path::new("/"));
        Ok(all.filter(|mount| devices.contains(&mount.device)).cloned().collect())
    }

    /// Detaches all mounts, and waits up to `limit` for the kernel to drop the filesystem.
    pub async fn unmount(&self, limit: Duration) -> Result<(), Error> {
        for mount in self.mounts()? {
            mounts::detach(&mount.point).await?;
        }
        let _ = timeout(limit, self.endpoint.unused()).await;
        Ok(())
    }

    /// Ends the session, and erases its key. Mounts that remain keep failing.
    pub fn close(&self) {
        self.route(Route::Ended);
        let _ = fs::remove_file(self.endpoint.directory.join(SAVED));
        self.endpoint.clone().close();
    }

    /// Sends a request regularly, and after each reconnection. An idle client would notice a new
    /// server only after a minute, and all others would wait for it to reclaim its locks.
    async fn keep_alive(&self) {
        let mut link = self.endpoint.link.clone();
        loop {
            let path = self.saved.path.clone();
            tokio::select! {
                _ = blocking(move || Ok(nix::sys::statfs::statfs(&path)?)) => {}
                () = self.watch_stall() => return,
            }
            self.stalled.store(false, Ordering::Relaxed);
            // The udev rule of nfs-utils may reset it after the mount, which has reported any error.
            let _ = mounts::raise_read_ahead(&self.endpoint.network);
            if let Ok(Err(_)) = timeout(KEEPALIVE_INTERVAL, link.changed()).await {
                return;
            }
        }
    }

    /// Ends a stalled session once it blocks only the removal of pods. Killed containers cannot exit
    /// while they have dirty pages, and kubelet does not unstage until they have.
    async fn watch_stall(&self) {
        sleep(STALL_TIMEOUT).await;
        self.stalled.store(true, Ordering::Relaxed);
        loop {
            let network = self.endpoint.network.clone();
            let mounts = self.mounts().unwrap_or_default();
            let points: Vec<PathBuf> = mounts.into_iter().map(|mount| mount.point).collect();
            let blocks_only_removal = blocking(move || {
                let devices = mounts::nfs_devices(&network)?;
                Ok(stopped_pods::block_kubelet(&points)
                    || devices.into_iter().any(|device| blocks_only_killed(device, "sync")))
            });
            if blocks_only_removal.await.unwrap_or(false) {
                tracing::warn!(volume = %self.saved.volume, "failing the requests of stopped pods, because no server answers");
                return self.route(Route::Ended);
            }
            sleep(MAX_POLL_INTERVAL).await;
        }
    }
}
