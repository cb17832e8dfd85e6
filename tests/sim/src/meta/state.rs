//! The state of a node's metadata thread: the Raft driver and its input queue.

use super::disk::{RaftDisk, SimApplied, SimLog};
use metadata::{
    Change, Command, Driver, DriverConfig, DriverError, Input, RaftStatus, State, Versions,
};
use std::sync::Arc;
use types::{EngineInstance, NodeId};

/// An input of the metadata thread.
#[derive(Clone, Debug)]
pub enum MetaInput {
    /// A step of the driver.
    Step(Input),
    /// A command; the answer goes to `World::proposed`.
    Propose(u64, Command),
    /// A read index; the answer goes to `World::read_done`.
    Read(u64),
    /// A change of membership; the answer goes to `World::changed`.
    Change(u64, Change),
}

/// The metadata thread of one daemon.
pub struct Meta {
    pub(super) driver: Driver<SimLog, SimApplied>,
    pub(super) inbox: Vec<MetaInput>,
    pub(super) scheduled: bool,
    pub versions: Versions,
}

impl Meta {
    /// Opens the member on `disk`.
    ///
    /// # Errors
    /// The driver cannot open the log.
    pub fn open(
        node: NodeId,
        instance: EngineInstance,
        disk: &RaftDisk,
        ticks: usize,
        snapshot_entries: u64,
        keeps: bool,
        versions: Versions,
    ) -> Result<Self, DriverError> {
        let config = DriverConfig {
            snapshot_entries,
            keep_entries: snapshot_entries / 8,
            election_ticks: Some(ticks),
            versions,
            ..DriverConfig::new(node, instance)
        };
        let driver = disk.open(config, keeps)?;
        Ok(Self { driver, inbox: Vec::new(), scheduled: false, versions })
    }

    /// The applied state.
    #[must_use]
    pub fn state(&self) -> &Arc<State> {
        self.driver.state()
    }

    /// This node's view of Raft.
    #[must_use]
    pub fn status(&self) -> RaftStatus {
        self.driver.status()
    }
}
