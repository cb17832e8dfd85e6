//! The fake's state, which tests inspect and modify.

use super::LoopDevice;
use proto::control::*;
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::mpsc;
use tonic::{Code, Status, Streaming};

/// Both directions of a SyncFilesystems stream.
pub type Listener = (mpsc::Sender<Result<SyncRequest, Status>>, Streaming<SyncResult>);

/// The contents of the fake cluster. Tests may modify every field.
#[derive(Debug, Default)]
pub struct State {
    pub volumes: BTreeMap<String, Volume>,
    pub snapshots: BTreeMap<String, Snapshot>,
    pub nodes: Vec<Node>,
    /// Ids of removed nodes.
    pub removed: Vec<u64>,
    pub leader: u64,
    pub ready: bool,
    pub zone: String,
    pub capacity: GetCapacityResponse,
    pub last_capacity: Option<GetCapacityRequest>,
    pub last_create: Option<CreateVolumeRequest>,
    pub attachments: BTreeMap<String, Attachment>,
    /// Attached volumes whose I/O limits are lifted.
    pub unlimited: BTreeSet<String>,
    pub devices: BTreeMap<String, LoopDevice>,
    /// Devices of failed attachments. They stay until the server is dropped.
    pub dead_devices: Vec<LoopDevice>,
    /// Errors to return, by call name.
    pub refuse: BTreeMap<&'static str, (Code, String)>,
    pub calls: Vec<&'static str>,
    /// The open SyncFilesystems stream.
    pub listener: Option<Listener>,
    /// All NoteFailover requests received.
    pub notes: Vec<RecordFailoverRequest>,
    /// All Report requests received.
    pub notices: Vec<Notice>,
    /// The content of the last NoteDeadMounts request.
    pub dead_mounts: Vec<DeadMount>,
    pub(super) next: u64,
}

impl State {
    /// Returns a number that no volume or snapshot uses yet.
    pub(super) fn next_id(&mut self) -> u64 {
        self.next += 1;
        self.next
    }
}

pub(super) fn no_volume(id: &str) -> Status {
    Status::not_found(format!("volume {id:?} does not exist"))
}

pub(super) fn no_snapshot(id: &str) -> Status {
    Status::not_found(format!("snapshot {id:?} does not exist"))
}
