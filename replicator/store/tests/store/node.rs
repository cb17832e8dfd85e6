//! A store on a [`SimDisk`]. The test chooses the order in which disk operations complete.

use std::collections::BTreeMap;

use kit::Rng;
pub use kit::ids::{CLUSTER, POOL, boot, incarnation, instance, process, replica, volume};
use store::{
    Admin, Event, Input, IoId, IoResult, OpenError, OpenOptions, Output, SessionId, Store,
};
use types::{BLOCK, Buf, Era, Instant, crc32c};
use wire::{Hello, Reply, Request, Role, SealInfo, WireError};

use crate::disk::SimDisk;

pub const MIB: u64 = 1 << 20;

pub fn format_options() -> store::FormatOptions {
    store::FormatOptions {
        cluster: CLUSTER,
        pool: POOL,
        secret: store::MarkerSecret([0xa7; 16]),
        extent_size: 64 << 10,
        force: false,
    }
}

pub fn open_options(n: u8) -> OpenOptions {
    OpenOptions {
        cluster: CLUSTER,
        expected_pool: Some(POOL),
        boot: boot(n),
        preallocated: false,
        checksum_cache: store::DEFAULT_CHECKSUM_CACHE,
    }
}

#[derive(Debug)]
pub struct InFlight {
    pub id: IoId,
    pub op: DiskOp,
}

#[derive(Clone, Debug)]
pub enum DiskOp {
    Read { offset: u64, len: u32 },
    Write { offset: u64, data: Buf, durable: bool },
    Zero { offset: u64, len: u64 },
    Sync { mark: u64 },
}

pub struct Node {
    pub disk: SimDisk,
    pub store: Store,
    pub now: Instant,
    pub in_flight: Vec<InFlight>,
    pub replies: BTreeMap<(SessionId, u64), Reply>,
    pub closed: Vec<SessionId>,
    pub admin: BTreeMap<u64, Result<(), store::StoreError>>,
    pub events: Vec<Event>,
    pub timers: Vec<Instant>,
    /// All outputs of the last step.
    pub last: Vec<Output>,
    /// Returns the errno with which an operation should fail, if any.
    pub fault: Option<fn(&DiskOp) -> Option<i32>>,
    /// How long the read of a bad sector takes. The disk does nothing else meanwhile.
    read_error_delay: std::time::Duration,
    /// The number of requests that have met a bad sector. Adjacent reads are merged into one request.
    pub failed_requests: u32,
    /// The reads of a failed request that have yet to complete.
    failing: Vec<IoId>,
    next: u64,
    /// The start of the data area, taken as the lowest offset that was ever zeroed.
    data_start: u64,
}

impl Node {
    pub fn new(size: u64) -> Self {
        Self::with_cache(size, store::DEFAULT_CHECKSUM_CACHE)
    }

    pub fn with_cache(size: u64, checksum_cache: u64) -> Self {
        let mut disk = SimDisk::new(size).with_cache(checksum_cache);
        store::format(&mut disk, &format_options()).unwrap();
        Self::open(disk, 1, Instant(1)).unwrap()
    }

    pub fn open(mut disk: SimDisk, boot: u8, now: Instant) -> Result<Self, OpenError> {
        let options = OpenOptions {
            preallocated: disk.preallocated,
            checksum_cache: disk.checksum_cache,
            ..open_options(boot)
        };
        match store::open(&mut disk, &options) {
            Err(error) => Err(error),
            Ok(store) => Ok(Self {
                disk,
                store,
                now,
                in_flight: Vec::new(),
                replies: BTreeMap::new(),
                closed: Vec::new(),
                admin: BTreeMap::new(),
                events: Vec::new(),
                timers: Vec::new(),
                last: Vec::new(),
                fault: None,
                read_error_delay: std::time::Duration::ZERO,
                failed_requests: 0,
                failing: Vec::new(),
                next: 1 << 32,
                data_start: u64::MAX,
            }),
        }
    }

    pub fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }

    /// The result of the administrative operation `op`, if it has ended.
    pub fn take_result(&mut self, op: u64) -> Option<Result<(), store::StoreError>> {
        self.admin.remove(&op)
    }

    /// A number that was not used before.
    pub fn unique(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    pub fn step(&mut self, input: Input) {
        let mut out = Vec::new();
        self.store.step(self.now, input, &mut out);
        self.carry_out(out);
    }

    pub fn carry_out(&mut self, out: Vec<Output>) {
        self.disk.trace.step(&self.store, &out);
        for output in &out {
            let (id, op) = match output.clone() {
                Output::Reply { session, seq, reply } => {
                    let before = self.replies.insert((session, seq), reply);
                    assert!(before.is_none(), "answered twice: {session:?} {seq}");
                    continue;
                }
                Output::CloseSession { session } => {
                    self.closed.push(session);
                    continue;
                }
                Output::AdminDone { op, result } => {
                    assert!(self.admin.insert(op, result).is_none());
                    continue;
                }
                Output::Timer(at) => {
                    self.timers.push(at);
                    continue;
                }
                Output::Event(event) => {
                    self.events.push(event);
                    continue;
                }
                Output::Read { id, offset, len } => (id, DiskOp::Read { offset, len }),
                Output::Write { id, offset, data, durable } => {
                    (id, DiskOp::Write { offset, data, durable })
                }
                Output::Zero { id, offset, len } => {
                    self.data_start = self.data_start.min(offset);
                    (id, DiskOp::Zero { offset, len })
                }
                Output::Sync { id } => (id, DiskOp::Sync { mark: self.disk.blocks.mark() }),
            };
            self.in_flight.push(InFlight { id, op });
        }
        self.last = out;
    }

    /// From now on, disk operations fail with the errno that `fault` returns for them.
    pub fn fail(&mut self, fault: fn(&DiskOp) -> Option<i32>) {
        self.fault = Some(fault);
    }

    /// Reads that include this pool offset fail until it is written.
    pub fn fail_reads_of(&mut self, offset: u64) {
        self.disk.blocks.unreadable.insert((offset / BLOCK) as u32);
    }

    /// From now on, a read of a bad sector takes this long to fail.
    pub fn delay_read_errors(&mut self, delay: std::time::Duration) {
        self.read_error_delay = delay;
    }

    pub fn heal(&mut self) {
        self.fault = None;
    }

    /// Holds back the oldest disk operation until it is resumed.
    pub fn hold(&mut self) -> InFlight {
        self.in_flight.remove(0)
    }

    pub fn hold_all(&mut self) -> Vec<InFlight> {
        std::mem::take(&mut self.in_flight)
    }

    pub fn resume(&mut self, held: impl IntoIterator<Item = InFlight>) {
        self.in_flight.extend(held);
    }

    /// Whether the operation `at` is part of a read request that includes a bad sector.
    fn meets_bad_sector(&mut self, at: usize) -> bool {
        let id = self.in_flight[at].id;
        let is_read = matches!(self.in_flight[at].op, DiskOp::Read { .. });
        if is_read && !self.disk.blocks.unreadable.is_empty() && !self.failing.contains(&id) {
            let reads = Vec::from_iter(self.in_flight.iter().map(|io| match io.op {
                DiskOp::Read { offset, len } => offset..offset + u64::from(len),
                _ => 0..0,
            }));
            let request = kit::read_errors::merged_with(&reads, at);
            let mut ranges = request.iter().map(|index| &reads[*index]);
            if ranges
                .any(|range| !self.disk.blocks.is_readable(range.start, range.end - range.start))
            {
                self.failing.extend(request.iter().map(|index| self.in_flight[*index].id));
                self.failed_requests += 1;
                self.now = self.now.after(self.read_error_delay);
            }
        }
        self.failing.extract_if(.., |failing| *failing == id).count() > 0
    }

    /// Completes one disk operation.
    pub fn complete(&mut self, at: usize) {
        let is_bad = self.meets_bad_sector(at);
        let InFlight { id, op } = self.in_flight.remove(at);
        let fault = match op {
            DiskOp::Read { .. } if is_bad => Some(5),
            _ => self.fault.and_then(|fault| fault(&op)),
        };
        let result = match (op, fault) {
            (DiskOp::Read { .. }, Some(errno)) => IoResult::Read(Err(errno)),
            (_, Some(errno)) => IoResult::Done(Err(errno)),
            (DiskOp::Read { offset, len }, None) => {
                IoResult::Read(Ok(self.disk.blocks.read(offset, len.into())))
            }
            (DiskOp::Write { offset, data, durable }, None) => {
                self.disk.blocks.write(offset, data.len() as u64, Some(&data), durable);
                IoResult::Done(Ok(()))
            }
            (DiskOp::Zero { offset, len }, None) => {
                self.disk.blocks.write(offset, len, None, false);
                IoResult::Done(Ok(()))
            }
            (DiskOp::Sync { mark }, None) => {
                self.disk.blocks.synced(mark);
                IoResult::Done(Ok(()))
            }
        };
        self.step(Input::Io { id, result });
    }

    /// Completes all disk operations, including those that they cause.
    pub fn complete_all(&mut self) {
        self.complete_all_but(|_| false);
    }

    /// Completes everything that is not `held`.
    pub fn complete_all_but(&mut self, held: impl Fn(&InFlight) -> bool) {
        while let Some(next) = self.in_flight.iter().position(|io| !held(io)) {
            self.complete(next);
        }
    }

    pub fn pass(&mut self, ms: u64) {
        self.now = self.now.after(std::time::Duration::from_millis(ms));
        self.step(Input::Tick);
    }

    /// Lets time pass until the store has finished all possible merges.
    pub fn merge(&mut self) {
        self.complete_all();
        self.pass(1000);
        self.complete_all();
    }

    pub fn admin(&mut self, admin: Admin) -> Result<(), store::StoreError> {
        let op = self.unique();
        self.step(Input::Admin { op, admin });
        self.complete_all();
        self.admin.remove(&op).expect("answered")
    }

    pub fn create(&mut self, n: u8, size: u64) {
        let admin = Admin::CreateReplica {
            volume: volume(n),
            replica: replica(n),
            incarnation: incarnation(n),
            size,
        };
        self.admin(admin).unwrap();
    }

    pub fn hello(n: u8, epoch: u64, role: Role) -> Hello {
        kit::ids::hello(n, epoch, role)
    }

    pub fn session(&mut self, hello: Hello) -> Result<SessionId, WireError> {
        let session = SessionId(self.unique());
        self.step(Input::Open { session, hello });
        match self.replies.remove(&(session, 0)) {
            None => Ok(session),
            Some(Reply::Failed(error)) => {
                assert_eq!(self.closed.last(), Some(&session));
                Err(error)
            }
            Some(reply) => panic!("{reply:?}"),
        }
    }

    pub fn send(&mut self, session: SessionId, request: Request) -> u64 {
        let seq = self.unique();
        self.step(Input::Request { session, seq, request });
        seq
    }

    /// Sends a request and waits for its reply.
    pub fn ask(&mut self, session: SessionId, request: Request) -> Reply {
        let seq = self.send(session, request);
        self.complete_all();
        self.take(session, seq).expect("answered")
    }

    pub fn take(&mut self, session: SessionId, seq: u64) -> Option<Reply> {
        self.replies.remove(&(session, seq))
    }

    /// Opens a session and seals it, letting any old lease expire.
    pub fn attach(&mut self, n: u8, epoch: u64, role: Role) -> (SessionId, SealInfo) {
        let session = self.session(Self::hello(n, epoch, role)).unwrap();
        let seq = self.send(session, Request::Seal);
        self.complete_all();
        self.pass(3000);
        self.complete_all();
        match self.take(session, seq) {
            Some(Reply::Sealed(info)) => (session, info),
            other => panic!("{other:?}"),
        }
    }

    pub fn write(&mut self, session: SessionId, offset: u64, data: Buf, era: u32) -> Reply {
        self.ask(session, write(offset, data, era))
    }

    pub fn read(&mut self, session: SessionId, offset: u64, len: u32) -> Buf {
        match self.ask(session, Request::Read { offset, len }) {
            Reply::Data { data, crc } => {
                assert_eq!(crc, crc32c(data.as_slice()));
                assert_eq!(data.len(), len as usize);
                data
            }
            other => panic!("{other:?}"),
        }
    }

    /// Whether the checksum of this block of replica 1 is known.
    pub fn verifies(&self, offset: u64) -> bool {
        let place = self.store.locate(replica(1), None, offset).unwrap().unwrap();
        self.store.verifies(place.offset, |at| Some(self.disk.blocks.read(at, 4096)))
    }

    /// Power loss: a new boot.
    pub fn crash(self, rng: &mut Rng, boot: u8) -> Self {
        let Self { mut disk, in_flight, now, next, data_start, .. } = self;
        for io in in_flight {
            if rng.one_in(3) {
                continue;
            }
            match io.op {
                DiskOp::Write { offset, data, .. } => {
                    disk.blocks.submit(offset, data.len() as u64, Some(&data));
                }
                DiskOp::Zero { offset, len } => {
                    disk.blocks.submit(offset, len, None);
                }
                DiskOp::Read { .. } | DiskOp::Sync { .. } => {}
            }
        }
        disk.blocks.power_loss(rng, data_start);
        let node = Self::open(disk, boot, now).unwrap();
        Self { next, data_start, ..node }
    }

    /// The process dies and starts again; what it submitted completes first (R12).
    pub fn restart(self, boot: u8) -> Self {
        let Self { mut disk, in_flight, now, next, data_start, .. } = self;
        for io in in_flight {
            match io.op {
                DiskOp::Write { offset, data, durable } => {
                    disk.blocks.write(offset, data.len() as u64, Some(&data), durable);
                }
                DiskOp::Zero { offset, len } => disk.blocks.write(offset, len, None, false),
                _ => {}
            }
        }
        let node = Self::open(disk, boot, now).unwrap();
        Self { next, data_start, ..node }
    }
}

pub fn write(offset: u64, data: Buf, era: u32) -> Request {
    let crc = crc32c(data.as_slice());
    Request::write(offset, data, crc, Era(era))
}

pub fn filled(len: u64, byte: u8) -> Buf {
    Buf::copy_of(&vec![byte; len as usize])
}
