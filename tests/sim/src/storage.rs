//! Carries out what a daemon asks of its disks, and checks which pools it opens and refuses (R11).
//! Opening a pool takes no time.

mod host;

pub use host::Requests;

use crate::drive::DiskId;
use crate::plan::Trigger;
use crate::world::World;
use control::{PoolConfig, RunError, Storage};
use host::{Host, Request, path_of};
use metadata::{PoolClass, PoolMode};
use std::sync::{Arc, mpsc};
use store::{FormatOptions, OpenError, OpenOptions, PoolDisk as _, Store};
use types::{BootId, PoolId};

impl World {
    /// The disks in the configuration of node `n`.
    pub(crate) fn pool_configs(&self, n: usize) -> Vec<PoolConfig> {
        let config = |at: DiskId| PoolConfig {
            path: path_of(at.number),
            class: PoolClass::Medium,
            mode: PoolMode::Active,
        };
        self.disks(n).map(config).collect()
    }

    /// The storage for a new daemon on node `n`, and the queue of its requests.
    pub(crate) fn connect_storage(&self, n: usize) -> (Arc<dyn Storage>, Requests) {
        let (requests, queue) = mpsc::channel();
        let boot_files = self.disks(n).map(|at| self.drive(at).boot_file.clone()).collect();
        (Arc::new(Host { boot_files, requests }), queue)
    }

    /// Answers the requests of node `n`.
    pub(crate) fn serve_storage(&mut self, n: usize) {
        while let Some(process) = &self.nodes[n].process
            && let Ok((number, request)) = process.storage.try_recv()
        {
            self.serve_disk(DiskId { node: n, number }, request);
        }
    }

    /// Sending an answer fails only if the caller has stopped waiting, so that result is ignored.
    fn serve_disk(&mut self, at: DiskId, request: Request) {
        match request {
            Request::Identify(answer) => {
                let found = self.identify_pool(at);
                let _ = answer.send(found.inspect_err(|error| self.open_failed(at, error)));
            }
            Request::Open { pool, boot, answer } => {
                let opened = self.open_pool(at, pool, boot);
                let _ = answer.send(opened.inspect_err(|error| self.open_failed(at, error)));
            }
            Request::Format { pool, answer } => {
                let options = FormatOptions {
                    cluster: self.cluster,
                    pool,
                    secret: Default::default(),
                    extent_size: store::DEFAULT_EXTENT_SIZE,
                    force: false,
                };
                let _ = answer.send(store::format(&mut self.drive_mut(at).disk, &options));
            }
            Request::Erase(answer) => {
                let _ = answer.send(store::wipe(&mut self.drive_mut(at).disk));
            }
            Request::Size(answer) => {
                let size = self.store(at).map(|_| self.drive(at).disk.size());
                let _ = answer.send(Ok(size));
            }
            Request::IsPreallocated(answer) => {
                self.trigger(Trigger::Growing);
                let _ = answer.send(Ok(at.is_preallocated()));
            }
        }
    }

    fn identify_pool(&mut self, at: DiskId) -> Result<PoolId, OpenError> {
        let (found, pool) = store::identify(&mut self.drive_mut(at).disk)?;
        if found != self.cluster {
            return Err(OpenError::OtherCluster { found, expected: self.cluster });
        }
        Ok(pool)
    }

    fn open_pool(
        &mut self,
        at: DiskId,
        pool: PoolId,
        boot: BootId,
    ) -> Result<Box<Store>, OpenError> {
        self.check_identity(at, pool);
        let options = self.open_options(at, pool, boot);
        let store = store::open(&mut self.drive_mut(at).disk, &options)?;
        self.drive(at).boot_file.store(pool, boot);
        self.note(|| format!("{at} is opened, boot {boot}"));
        Ok(Box::new(store))
    }

    pub(crate) fn open_options(&self, at: DiskId, pool: PoolId, boot: BootId) -> OpenOptions {
        OpenOptions {
            cluster: self.cluster,
            expected_pool: Some(pool),
            boot,
            preallocated: at.is_preallocated(),
            // The caches of the first node hold only one or two pages.
            checksum_cache: if at.node == 0 { 12 << 10 } else { store::DEFAULT_CHECKSUM_CACHE },
        }
    }

    /// A daemon that knows of replicas in its only pool must open no other (R11).
    fn check_identity(&mut self, at: DiskId, pool: PoolId) {
        let node = &self.nodes[at.node];
        let Some(state) = self.state(at.node) else { return };
        let has_other = state.replicas_on(node.id).any(|(_, replica)| replica.pool != pool);
        if node.kept.is_some() && has_other {
            self.violation(format!(
                "identity: node {} opened a disk that is not its pool",
                at.node + 1
            ));
        }
    }

    fn open_failed(&mut self, at: DiskId, error: &OpenError) {
        self.note(|| format!("{at} cannot be opened: {error}"));
        let drive = self.drive(at);
        if !drive.is_faulty() && self.nodes[at.node].kept.is_none() {
            self.violation(format!("recovery: {at} cannot be opened: {error}"));
        } else if drive.boot().is_some() {
            self.disk_lost_cache(at);
        }
    }

    /// Checks that the daemon of node `n` had a reason to exit because of its disks.
    pub(crate) fn pools_refused(&mut self, n: usize, error: &RunError) {
        self.note(|| format!("node {} refuses its disks: {error}", n + 1));
        let node = &self.nodes[n];
        match error {
            _ if node.kept.is_some() => {}
            // Its disk has failed before the node was registered; `open_failed` has checked why.
            RunError::NoPool(_) => {}
            RunError::PoolSwapped(control::DiskError::Swapped { expected, .. })
                if node.drives.iter().all(|drive| drive.pool != *expected) =>
            {
                // While the disk was swapped, all replicas were removed and the other disk was
                // registered. Now the first disk is back. An administrator would have to choose, so the
                // node stays down.
                self.nodes[n].decommission();
            }
            _ => self.violation(format!("recovery: node {} refuses its own pool: {error}", n + 1)),
        }
    }
}
