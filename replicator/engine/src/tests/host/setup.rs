//! Brings a pool into the state that a test needs, as the control plane and earlier engines would.
//!
//! All of it takes no time: the disk completes everything at once, even what it had been holding back.

use super::drive::Drive;
use super::{EXTENT, Host, Image, Latency};
use crate::tests::values::payload;
use kit::Rng;
use kit::disk::Disk;
use std::sync::LazyLock;
use store::{Admin, FormatOptions, Input, MarkerSecret, Output, PoolFeature, SessionId};
use types::{
    BLOCK, ClusterId, EngineInstance, Epoch, Era, Incarnation, NodeId, PoolId, Process, ReplicaId,
    SnapshotId, VolumeId, crc32c,
};
use wire::{Hello, Reply, Request, Role, WireError};

/// The smallest pool that the store formats, in bytes.
const SMALL_POOL: u64 = 16 << 20;
/// The volume of all other replicas in a pool.
const NEIGHBOUR: VolumeId = kit::ids::volume(9);
/// Sessions, sequence numbers and replicas from here on are not those of an engine.
const FIRST_ID: u64 = 1 << 63;

/// Formatting takes longer than most tests, so they share its result.
static SMALL_IMAGE: LazyLock<Image> = LazyLock::new(|| formatted(SMALL_POOL));

/// An empty pool with all features of the current format.
fn formatted(size: u64) -> Image {
    let options = FormatOptions {
        cluster: ClusterId::default(),
        pool: PoolId::default(),
        secret: MarkerSecret([0xa7; 16]),
        extent_size: EXTENT,
        force: false,
    };
    let mut drive = Drive::new(Disk::new(size), Rng::from_seed(0));
    store::format(&mut drive, &options).unwrap();
    let image = Image { disk: drive.disk, boot: 1 };
    let mut host = Host::on(image, ReplicaId::default(), Rng::from_seed(0));
    for feature in [PoolFeature::CopyBack, PoolFeature::RedundantJournal, PoolFeature::ZeroMarks] {
        host.admin(Admin::EnableFeature(feature));
    }
    host.image()
}

pub(in crate::tests) fn write_request(block: u64, value: u64, era: Era) -> Request {
    let data = payload(value, 1);
    let crc = crc32c(data.as_slice());
    Request::write(block * BLOCK, data, crc, era)
}

/// The replica and its relatives.
impl Host {
    /// A host with an empty replica of `size` bytes.
    pub fn new(replica: ReplicaId, size: u64, rng: Rng) -> Self {
        let mut host = Self::without_replica(replica, size, rng);
        host.create(VolumeId::default(), replica, size);
        host
    }

    /// A host whose pool has space for a replica of `size` bytes and its snapshots.
    pub fn without_replica(replica: ReplicaId, size: u64, rng: Rng) -> Self {
        let needed = 4 * size;
        let image = if needed <= SMALL_POOL { SMALL_IMAGE.clone() } else { formatted(needed) };
        Self::on(image, replica, rng)
    }

    pub fn resize(&mut self, size: u64) {
        self.admin(Admin::ResizeReplica { replica: self.replica, size });
    }

    pub fn drop_snapshot(&mut self, snapshot: SnapshotId) {
        self.admin(Admin::DropSnapshot { replica: self.replica, snapshot });
    }

    /// Writes a block before the first attach, and closes the replica cleanly.
    pub fn preset(&mut self, block: u64, value: u64) {
        self.prepare([write_request(block, value, Era(1)), Request::Close { clean: true }]);
    }

    /// Sends requests before the first attach, under epoch 0. The last one must be a `Close`.
    pub fn prepare(&mut self, requests: impl IntoIterator<Item = Request>) {
        self.prepare_replica(self.replica, requests);
    }

    /// Like [`Self::prepare`], for any replica of the pool.
    pub fn prepare_replica(
        &mut self,
        replica: ReplicaId,
        requests: impl IntoIterator<Item = Request>,
    ) {
        let session = self.open_session(replica);
        for request in requests {
            assert_eq!(self.ask(session, request), Reply::Done);
        }
    }

    /// Changes a block in the session of the attached engine, without its knowledge. The replica then
    /// differs from the others although all checksums are valid.
    pub fn diverge(&mut self, block: u64, value: u64) {
        let session = *self.sessions.last().expect("an engine is connected");
        let open_era = Era(self.info().last_closed.era.0 + 1);
        assert_eq!(self.ask(session, write_request(block, value, open_era)), Reply::Done);
    }

    /// Adds an empty replica of another volume.
    pub fn add_neighbour(&mut self, size: u64) -> ReplicaId {
        let neighbour = self.unused_replica_id();
        self.create(NEIGHBOUR, neighbour, size);
        neighbour
    }

    /// Adds a replica of another volume that is a clone of a snapshot of this one.
    pub fn add_clone(&mut self, snapshot: SnapshotId) -> ReplicaId {
        let clone = self.unused_replica_id();
        self.create_clone(NEIGHBOUR, clone, self.replica, snapshot);
        clone
    }

    /// Creates this host's replica as a clone of a snapshot of `source`, which becomes its seed.
    pub fn create_from_seed(&mut self, source: ReplicaId, snapshot: SnapshotId) {
        self.create_clone(VolumeId::default(), self.replica, source, snapshot);
        self.seed = Some(snapshot);
    }

    fn create(&mut self, volume: VolumeId, replica: ReplicaId, size: u64) {
        let incarnation = Incarnation::default();
        self.admin(Admin::CreateReplica { volume, replica, incarnation, size });
    }

    fn create_clone(
        &mut self,
        volume: VolumeId,
        replica: ReplicaId,
        source: ReplicaId,
        snapshot: SnapshotId,
    ) {
        let incarnation = Incarnation::default();
        let size = self.store.replicas_among(&[source])[0].size;
        self.admin(Admin::CloneReplica { volume, replica, incarnation, size, source, snapshot });
    }
}

/// Neighbours that exhaust the pool.
impl Host {
    /// Lets a neighbour take all free extents. The replica can still overwrite the extents that it does
    /// not share with a snapshot.
    pub fn fill_pool(&mut self) {
        let free = self.store.stats().free;
        if free == 0 {
            return;
        }
        let neighbour = self.add_neighbour(free);
        let session = self.open_session(neighbour);
        for offset in (0..free).step_by(EXTENT as usize) {
            let request = write_request(offset / BLOCK, 1, Era(1));
            self.begin(Input::Request { session, seq: FIRST_ID, request });
        }
        self.complete_all();
        assert_eq!(self.ask(session, Request::Close { clean: true }), Reply::Done);
    }

    /// Lets neighbours take snapshots until the pool has reached its limit.
    pub fn exhaust_snapshots(&mut self) {
        // Each replica has a limit of its own, which is lower.
        while self.add_neighbour_with_snapshots() > 0 {}
    }

    /// Returns how many snapshots the new neighbour could take.
    fn add_neighbour_with_snapshots(&mut self) -> usize {
        let neighbour = self.add_neighbour(BLOCK);
        let session = self.open_session(neighbour);
        let mut taken = 0;
        loop {
            let snapshot = SnapshotId::from_bytes(u128::from(self.unused_id()).to_le_bytes());
            match self.ask(session, Request::Snapshot { snapshot, size: BLOCK }) {
                Reply::Done => taken += 1,
                Reply::Failed(WireError::NoSpace) => break,
                other => panic!("{other:?}"),
            }
        }
        self.begin(Input::Disconnected { session });
        taken
    }

    /// Deletes all neighbours, which frees their extents and their snapshots.
    pub fn free_pool(&mut self) {
        for info in self.store.replicas() {
            if info.volume == NEIGHBOUR {
                self.admin(Admin::DeleteReplica { replica: info.replica });
            }
        }
    }
}

/// Calls of the store that return when it has answered.
impl Host {
    fn unused_id(&mut self) -> u64 {
        self.ids += 1;
        FIRST_ID + self.ids
    }

    fn unused_replica_id(&mut self) -> ReplicaId {
        ReplicaId::from_bytes(u128::from(self.unused_id()).to_be_bytes())
    }

    fn begin(&mut self, input: Input) {
        self.step(self.now, input, Latency::default());
    }

    fn complete_all(&mut self) {
        loop {
            if let Some(completion) = self.drive.complete_next() {
                self.begin(completion);
            } else if self.timer.take_if(|at| *at <= self.now).is_some() {
                self.begin(Input::Tick);
            } else {
                return;
            }
        }
    }

    fn admin(&mut self, admin: Admin) {
        self.begin(Input::Admin { op: 0, admin });
        self.complete_all();
        match self.outbox.extract_if(.., |output| matches!(output, Output::AdminDone { .. })).next()
        {
            Some(Output::AdminDone { result, .. }) => result.unwrap(),
            _ => panic!("the store has not answered"),
        }
    }

    /// Opens and seals a session on a replica that no engine has sealed yet.
    fn open_session(&mut self, replica: ReplicaId) -> SessionId {
        let hello = Hello {
            cluster: ClusterId::default(),
            to: NodeId::default(),
            pool: PoolId::default(),
            volume: if replica == self.replica { VolumeId::default() } else { NEIGHBOUR },
            replica,
            incarnation: Incarnation::default(),
            sealed: Epoch(0),
            epoch: Epoch(0),
            instance: EngineInstance::default(),
            process: Process::default(),
            role: Role::Engine,
        };
        let session = SessionId(self.unused_id());
        self.begin(Input::Open { session, hello });
        assert!(matches!(self.ask(session, Request::Seal), Reply::Sealed(_)));
        session
    }

    fn ask(&mut self, session: SessionId, request: Request) -> Reply {
        let asked = self.unused_id();
        self.begin(Input::Request { session, seq: asked, request });
        self.complete_all();
        let mut replies = self
            .outbox
            .extract_if(.., |output| matches!(output, Output::Reply { seq, .. } if *seq == asked));
        match replies.next() {
            Some(Output::Reply { reply, .. }) => reply,
            _ => panic!("the store has not answered"),
        }
    }
}
