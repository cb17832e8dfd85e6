//! One disk: a path with a data thread, and the state of the pool that is found there (R13).
//!
//! # States
//!
//! ```text
//! unexamined ──claim──▶ claimed ──serve──▶ open
//!     │                  ▲   │              │
//!     │            claim │   │ refusal      │ disk error, panic or refusal
//!     │                  │   ▼              │
//!     └────refusal─────▶ closed ◀───────────┘
//! ```
//!
//! The state is in three fields of the [`View`], which only the methods of [`Disk`] change:
//!
//! | state | `closed` | `claimed` | `examined` |
//! |---|---|---|---|
//! | unexamined | `Some(Failing)` | false | false, until [`Disk::mark_examined`] |
//! | claimed | as before the claim | true | true |
//! | open | `None` | true | true |
//! | closed | the reason | false | true |
//!
//! Leaving the open state draws a new boot id (R9). A failed attempt to reopen the pool does not.
//!
//! # Lock order
//!
//! - `Pools::changes`, then [`Disk::device`], then `Disks::claims`.
//! - [`Disk::orphan_operation`], then [`Disk::catalog`].
//!
//! The lock inside the view's channel comes last, and is never held across an `await`.

use super::error::{DiskError, after};
use crate::clock::boottime;
use crate::config::PoolConfig;
use crate::pools::storage::{Gauge, RecoveredPool};
use client::api::{Filesystem, Orphan, PoolState};
use core::time::Duration;
use data::PoolThread;
use metadata::PoolInfo;
use policy::reopen::History;
use std::io;
use std::sync::Arc;
use tokio::sync::{Mutex, watch};
use types::{BootId, PoolId};

/// Why the daemon looks at a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Configured,
    /// This pool came from `holdfast pool add`.
    Added(PoolId),
    /// This pool was taken out of the configuration, and is served until it is drained.
    Unlisted(PoolId),
}

/// What is known about a disk at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct View {
    /// The pool that is open or being opened, or was open last.
    pub(crate) pool: Option<PoolId>,
    /// Its usable bytes.
    bytes: u64,
    /// Its boot id (R9).
    pub(crate) boot: BootId,
    /// Why the pool is closed; `None` while it is open.
    pub(crate) closed: Option<PoolState>,
    /// The last error, for operators.
    pub(crate) error: String,
    /// Whether no other disk may open `pool`.
    pub(super) claimed: bool,
    /// Whether the disk has been read, or has failed to be.
    pub(super) examined: bool,
    /// Whether it held the pool of another disk. It may be an old clone, so it never stands in.
    pub(crate) duplicate: bool,
    /// `None` until a pool has been opened.
    pub(crate) gauge: Option<Arc<dyn Gauge>>,
    history: History,
}

impl View {
    /// Why the pool is closed, or else whether its disk is on probation.
    pub(crate) fn state(&self) -> PoolState {
        let unreliable = self.history.on_probation(boottime());
        self.closed.unwrap_or(if unreliable { PoolState::Unreliable } else { PoolState::InService })
    }

    /// The delay before the next attempt to open the pool.
    pub(crate) fn backoff(&self) -> Duration {
        self.history.backoff(self.closed == Some(PoolState::BackingFull), boottime())
    }

    /// Enters the closed state from any other, and releases the claim.
    fn close(&mut self, state: PoolState, error: String) {
        let was_open = self.closed.replace(state).is_none();
        if was_open {
            // The disk may have lost its cache, like a host that has rebooted (R9).
            self.boot = BootId(runtime::new_uuid());
            self.history.closed(state == PoolState::BackingFull, boottime());
        }
        self.error = error;
        self.claimed = false;
        self.examined = true;
    }
}

/// The catalog that was last written to a disk. It is valid only while the same pool is open under the same
/// boot id.
#[derive(Debug)]
pub(crate) struct WrittenCatalog {
    pub(crate) pool: PoolId,
    pub(crate) boot: BootId,
    pub(crate) catalog: metadata::Catalog,
}

/// A disk of this node, and what the tasks and calls that work on it share.
#[derive(Debug)]
pub(crate) struct Disk {
    pub(crate) config: PoolConfig,
    pub(crate) origin: Origin,
    pub(crate) data: PoolThread,
    /// Held while the device is opened, formatted or removed.
    pub(crate) device: Mutex<()>,
    /// Held from reading the catalog to writing it, so that an older one never replaces a newer.
    /// It has what was last written, if that is known.
    pub(crate) catalog: Mutex<Option<WrittenCatalog>>,
    /// Held while orphans are listed, adopted or deleted.
    pub(crate) orphan_operation: Mutex<()>,
    /// The orphans that the leader has confirmed (R31).
    pub(crate) orphans: watch::Sender<Vec<Orphan>>,
    /// The last measurement of the filesystem below a pool file.
    pub(crate) filesystem: watch::Sender<Option<Filesystem>>,
    view: watch::Sender<View>,
}

impl Disk {
    pub(super) fn new(config: PoolConfig, origin: Origin, data: PoolThread) -> Self {
        let closed = Some(PoolState::Failing);
        let error = "it has not responded yet".into();
        let mut view = View { closed, error, boot: BootId(runtime::new_uuid()), ..View::default() };
        // This starts the backoff. Only a lack of space counts as no error of the disk.
        let out_of_space = true;
        view.history.closed(out_of_space, boottime());
        Self {
            config,
            origin,
            data,
            device: Mutex::default(),
            catalog: Mutex::default(),
            orphan_operation: Mutex::default(),
            orphans: watch::Sender::default(),
            filesystem: watch::Sender::default(),
            view: watch::Sender::new(view),
        }
    }

    pub(crate) fn view(&self) -> View {
        self.view.borrow().clone()
    }

    pub(crate) fn watch(&self) -> watch::Receiver<View> {
        self.view.subscribe()
    }

    pub(crate) fn path(&self) -> String {
        self.config.path.display().to_string()
    }

    /// The id of the pool while it is open.
    pub(crate) fn open_pool(&self) -> Option<PoolId> {
        let view = self.view.borrow();
        view.pool.filter(|_| view.closed.is_none())
    }

    /// The record of the pool `id` that is, or should be, on this disk.
    pub(super) fn info(&self, id: PoolId) -> PoolInfo {
        let view = self.view();
        let serves = view.pool == Some(id) && view.state() == PoolState::InService;
        PoolInfo {
            id,
            path: self.path(),
            data_address: self.data.address().to_string(),
            bytes: if serves { view.bytes } else { 0 },
            class: self.config.class,
            boot: view.boot,
            mode: self.config.mode,
            configured: !matches!(self.origin, Origin::Added(_)),
        }
    }

    /// Records that the data thread has closed the pool because of `errno`.
    pub(crate) fn record_io_error(&self, errno: i32) {
        let error = io::Error::from_raw_os_error(errno).to_string();
        self.view.send_modify(|view| view.close(after(errno), error));
    }

    /// Records that the data thread has closed the pool because its store panicked.
    pub(crate) fn record_panic(&self, panic: &types::Panic) {
        self.view.send_modify(|view| view.close(PoolState::Failing, panic.to_string()));
    }

    /// Records why the pool is not open.
    pub(crate) fn record_refusal(&self, error: &DiskError) {
        self.view.send_modify(|view| {
            view.close(error.state(), error.to_string());
            view.duplicate = matches!(error, DiskError::Duplicate { .. });
        });
        self.data.listen();
    }

    /// Records the pool's new capacity.
    pub(crate) fn set_capacity(&self, bytes: u64) {
        self.view.send_modify(|view| view.bytes = bytes);
    }

    /// Ends the wait of other disks for this one, without claiming a pool.
    pub(super) fn mark_examined(&self) {
        self.view.send_modify(|view| view.examined = true);
    }

    /// Whether this disk has `pool` open or is opening it.
    pub(super) fn has_claimed(&self, pool: PoolId) -> bool {
        let view = self.view.borrow();
        view.claimed && view.pool == Some(pool)
    }

    /// Reserves `pool` for this disk. The caller holds `Disks::claims`, and has checked that no other disk
    /// has claimed the pool.
    pub(super) fn claim(&self, pool: PoolId) {
        self.view.send_modify(|view| {
            // The errors of another pool do not count against this one.
            if view.pool.replace(pool).is_some_and(|before| before != pool) {
                view.history = History::default();
            }
            // The disk has responded, so the placeholder from `Disk::new` is no longer true.
            if !view.examined {
                view.error.clear();
            }
            view.claimed = true;
            view.examined = true;
            view.duplicate = false;
        });
    }

    /// Hands the claimed pool to the data thread. That happens under the view's lock, so that the
    /// pool's next error is recorded later.
    pub(super) fn serve(&self, pool: RecoveredPool, boot: BootId, refuse_new_epochs: bool) {
        self.view.send_modify(|view| {
            view.bytes = pool.stats.capacity;
            view.gauge = Some(pool.gauge);
            view.boot = boot;
            view.closed = None;
            view.history.opened(boottime());
            (pool.serve)(&self.data, refuse_new_epochs);
        });
    }
}
