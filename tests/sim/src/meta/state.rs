//! The state of a node's metadata thread: the Raft driver and its input queue.

use super::disk::{RaftDisk, SimApplied, SimLog};
use control::raft::{Member, MetaHandle, Request};
use metadata::{DriverConfig, DriverError, RaftStatus, State, Versions};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;
use types::{EngineInstance, NodeId};

/// What the answer to a proposal or a read is checked against.
pub(super) struct Expected {
    /// The highest index that had been acknowledged when the driver took the request.
    pub(super) floor: u64,
    /// The encoded command of a proposal, with its timestamp.
    pub(super) bytes: Vec<u8>,
    /// The proposal comes from an epoch that is over, and must be refused (R1).
    pub(super) is_superseded: bool,
}

/// The metadata thread of one daemon.
pub struct Meta {
    pub(super) member: Member<SimLog, SimApplied>,
    pub(crate) handle: MetaHandle,
    pub(super) writing_since: watch::Sender<Option<runtime::Instant>>,
    pub(super) inbox: Vec<Request>,
    /// By ticket.
    pub(super) expected: BTreeMap<u64, Expected>,
    /// The applied index that the checkers have last seen.
    pub(super) checked: u64,
    /// The last term in which this member was the leader.
    pub(super) led: u64,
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
            contain_bugs: false,
            ..DriverConfig::new(node, instance)
        };
        let driver = disk.open(config, keeps)?;
        let checked = driver.state().applied;
        let writing_since = watch::Sender::new(None);
        let (member, handle) = Member::new(driver, writing_since.subscribe())?;
        Ok(Self {
            member,
            handle,
            writing_since,
            expected: BTreeMap::new(),
            checked,
            led: 0,
            inbox: Vec::new(),
            scheduled: false,
            versions,
        })
    }

    /// The applied state.
    #[must_use]
    pub fn state(&self) -> &Arc<State> {
        self.member.driver().state()
    }

    /// This node's view of Raft.
    #[must_use]
    pub fn status(&self) -> RaftStatus {
        self.member.driver().status()
    }
}
