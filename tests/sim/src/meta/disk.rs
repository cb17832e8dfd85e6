//! The storage of a Raft member: a log that survives a restart, and an applied state that may not.

use core::cell::RefCell;
use metadata::{
    AppliedStore, Changed, Driver, DriverConfig, DriverError, LogBatch, LogContents, LogStore,
    State, StoreError, Suspension,
};
use std::collections::BTreeSet;
use std::rc::Rc;
use types::NodeId;

/// The identity of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Logged {
    pub term: u64,
    /// CRC32C of the encoded entry.
    pub crc: u32,
}

#[derive(Clone, Debug, Default)]
struct Durable {
    /// The initial voters in the daemon's configuration.
    voters: Vec<NodeId>,
    log: Option<LogContents>,
    applied: Option<State>,
    /// If set, the next write fails. The value says whether its batch still reaches the disk.
    fail: Option<bool>,
}

/// The durable state of a Raft member.
#[derive(Clone, Debug, Default)]
pub struct RaftDisk(Rc<RefCell<Durable>>);

impl RaftDisk {
    /// Creates the log of an initial voter, or an empty log if `voters` is empty (a joining node).
    pub fn bootstrap(&self, voters: &[NodeId]) {
        self.0.borrow_mut().voters = voters.to_vec();
        let contents = LogContents::bootstrap(voters).unwrap_or_default();
        self.0.borrow_mut().log =
            Some(if voters.is_empty() { LogContents::default() } else { contents });
    }

    /// Destroys the log. If the node is `reinstalled`, nothing shows that it ever had one.
    pub fn lose(&self, reinstalled: bool) {
        self.0.borrow_mut().log = Some(LogContents::lost());
        if reinstalled {
            self.bootstrap(&self.0.take().voters);
        }
    }

    /// An independent copy.
    #[must_use]
    pub fn image(&self) -> Self {
        Self(Rc::new(RefCell::new(Durable { fail: None, ..self.0.borrow().clone() })))
    }

    /// Continues `kept` with the entries up to index `applied`.
    pub fn copy_to(&self, kept: &mut LogContents, applied: u64) {
        let Some(log) = &self.0.borrow().log else { return };
        if kept.snapshot.index == 0 {
            kept.snapshot = log.snapshot.clone();
        }
        let next = kept.entries.last().map_or(kept.snapshot.index, |entry| entry.index) + 1;
        let new = log.entries.iter().skip_while(|entry| entry.index != next);
        kept.entries.extend(new.take_while(|entry| entry.index <= applied).cloned());
    }

    /// Goes back to `image`.
    pub fn restore(&self, image: &Self) {
        self.0.replace(image.0.borrow().clone());
    }

    /// The index of the last entry, or else of the snapshot.
    #[must_use]
    pub fn last_index(&self) -> u64 {
        let last =
            |log: &LogContents| log.entries.last().map_or(log.snapshot.index, |entry| entry.index);
        self.0.borrow().log.as_ref().map_or(0, last)
    }

    /// The suspension that is on the disk.
    #[must_use]
    pub fn suspension(&self) -> Option<Suspension> {
        self.0.borrow().log.as_ref()?.hard_state.suspended
    }

    /// Makes the next log write fail. With `kept`, its batch still reaches the disk.
    pub fn fail_next(&self, kept: bool) {
        self.0.borrow_mut().fail = Some(kept);
    }

    /// Whether the next log write will fail.
    #[must_use]
    pub fn is_failure_pending(&self) -> bool {
        self.0.borrow().fail.is_some()
    }

    /// Cancels a pending write failure.
    pub fn heal(&self) {
        self.0.borrow_mut().fail = None;
    }

    /// Entries in the log.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.borrow().log.as_ref().map_or(0, |log| log.entries.len())
    }

    /// Whether the log holds no entry.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The term that is on the disk.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.0.borrow().log.as_ref().map_or(0, |log| log.hard_state.term)
    }

    /// Term and checksum of the entry at `index`, if the log still has it.
    #[must_use]
    pub fn entry(&self, index: u64) -> Option<Logged> {
        let durable = self.0.borrow();
        let log = durable.log.as_ref()?;
        let entries = &log.entries;
        let first = entries.first()?.index;
        if index == first && first <= log.snapshot.index {
            // The oldest entry before a snapshot keeps only its term.
            return None;
        }
        let entry = entries.get(usize::try_from(index.checked_sub(first)?).ok()?)?;
        Some(Logged { term: entry.term, crc: types::crc32c(&entry.bytes) })
    }

    /// Whether the entry at `index` contains `bytes`. Also true if the log no longer has the entry.
    #[must_use]
    pub fn holds(&self, index: u64, bytes: &[u8]) -> bool {
        let durable = self.0.borrow();
        let Some(log) = durable.log.as_ref().filter(|log| index > log.snapshot.index) else {
            return true;
        };
        match log.entries.iter().find(|entry| entry.index == index) {
            Some(entry) => entry.bytes.windows(bytes.len()).any(|window| window == bytes),
            None => true,
        }
    }

    /// Opens a Raft driver on this storage. For `keeps`, see [`SimApplied`].
    pub(super) fn open(
        &self,
        config: DriverConfig,
        keeps: bool,
    ) -> Result<Driver<SimLog, SimApplied>, DriverError> {
        let (contents, applied) = {
            let durable = self.0.borrow();
            (durable.log.clone().unwrap_or_default(), durable.applied.clone())
        };
        let store = SimApplied { disk: self.clone(), keeps, now: None };
        Driver::open(config, contents, applied, SimLog(self.clone()), store)
    }
}

/// The log as the driver writes it.
pub struct SimLog(RaftDisk);

impl SimLog {
    fn write(&self, change: impl FnOnce(&mut LogContents)) -> Result<(), StoreError> {
        let mut durable = self.0.0.borrow_mut();
        let fail = durable.fail.take();
        if fail != Some(false) {
            change(durable.log.get_or_insert_default());
        }
        if fail.is_some() { Err("the disk of the Raft log failed".into()) } else { Ok(()) }
    }
}

impl LogStore for SimLog {
    fn persist(&mut self, batch: &LogBatch) -> Result<(), StoreError> {
        self.write(|contents| {
            if let Some(hard_state) = batch.hard_state {
                contents.hard_state = hard_state;
            }
            if let Some(first) = batch.entries.first() {
                let keep = contents.entries.partition_point(|entry| entry.index < first.index);
                contents.entries.truncate(keep);
                contents.entries.extend(batch.entries.iter().cloned());
            }
        })
    }

    fn rewrite(&mut self, contents: &LogContents) -> Result<(), StoreError> {
        self.write(|kept| *kept = contents.clone())
    }
}

/// The store of the applied state. Only flushed states survive a restart.
pub struct SimApplied {
    disk: RaftDisk,
    /// Whether states are saved. Cloning them is expensive, so most daemon runs leave an old one on
    /// disk.
    keeps: bool,
    now: Option<State>,
}

impl AppliedStore for SimApplied {
    fn write(&mut self, state: &State, _: &BTreeSet<Changed>) {
        self.now = self.keeps.then(|| state.clone());
    }

    fn replace(&mut self, state: &State) {
        self.now = self.keeps.then(|| state.clone());
    }

    fn flush(&mut self) {
        if let Some(state) = self.now.take() {
            self.disk.0.borrow_mut().applied = Some(state);
        }
    }
}
