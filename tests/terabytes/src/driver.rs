//! Runs a store on a [`Disk`], whose operations complete at once.

use std::collections::VecDeque;
use std::time::Duration;

use anyhow::{Result, bail};
use kit::ids::{CLUSTER, POOL, boot, hello, incarnation, replica, volume};
use nix::time::ClockId;
use peak_alloc::PeakAlloc;
use store::{
    Admin, DEFAULT_EXTENT_SIZE as EXTENT, Input, IoResult, OpenOptions, Output, PoolDisk as _,
    SessionId, Store,
};
use types::{BLOCK, Buf, BufMut, Era, Instant, LEASE, crc32c};
use wire::{Reply, Request, Role};

use crate::disk::Disk;

#[global_allocator]
static ALLOCATOR: PeakAlloc = PeakAlloc;

/// The most that one step of the store has done. All I/O of the pool waits meanwhile.
#[derive(Clone, Copy, Debug, Default)]
pub struct LongestStep {
    pub processor_time: Duration,
    pub bytes_written: u64,
    /// The growth of the pool's free space.
    pub bytes_freed: u64,
}

/// Every method fails if the store refuses a request or leaves it unanswered.
pub struct Driver<'a> {
    pub disk: &'a mut Disk,
    pub store: Store,
    /// Steps are measured only while this is set.
    pub longest: Option<LongestStep>,
    /// The payload of all writes.
    zeros: Buf,
    /// The CRCs of one and of two blocks of it.
    crcs: [u32; 2],
    now: Instant,
    unanswered: usize,
    /// The store has asked for another step at once.
    tick_due: bool,
    /// Such steps are withheld, so that later requests overlap with a cleanup.
    pub(crate) withholds_ticks: bool,
}

impl<'a> Driver<'a> {
    pub fn open(disk: &'a mut Disk, checksum_cache: u64) -> Result<Self> {
        let cluster = CLUSTER;
        let expected_pool = Some(POOL);
        let options = OpenOptions {
            cluster,
            expected_pool,
            boot: boot(1),
            preallocated: true,
            checksum_cache,
        };
        let store = store::open(disk, &options)?;
        let zeros = Buf::zeroed(2 * BLOCK as usize);
        let crcs = [1, 2].map(|blocks| crc32c(&zeros.as_slice()[..blocks * BLOCK as usize]));
        let mut this = Self {
            disk,
            store,
            longest: None,
            zeros,
            crcs,
            now: Instant(0),
            unanswered: 0,
            tick_due: false,
            withholds_ticks: false,
        };
        this.run([Input::Tick])?;
        this.now = this.now.after(LEASE);
        Ok(this)
    }

    /// Drops the store, and returns the bytes of memory that it had. No other thread may allocate.
    #[must_use]
    pub fn close(self) -> u64 {
        let before = ALLOCATOR.current_usage();
        drop(self.store);
        (before - ALLOCATOR.current_usage()) as u64
    }

    pub fn admin(&mut self, admin: Admin) -> Result<()> {
        self.run([Input::Admin { op: 1, admin }])
    }

    /// Creates volume `n` with `size` bytes unless it exists, and seals it.
    pub fn attach(&mut self, n: u8, size: u64) -> Result<()> {
        let volume = volume(n);
        let replica = replica(n);
        let incarnation = incarnation(n);
        self.admin(Admin::CreateReplica { volume, replica, incarnation, size })?;
        self.run([Input::Open { session: SessionId(n.into()), hello: hello(n, 1, Role::Engine) }])?;
        self.send(n, [Request::Seal])
    }

    /// Does `work`, and returns its longest step.
    pub fn measure(&mut self, work: impl FnOnce(&mut Self) -> Result<()>) -> Result<LongestStep> {
        self.longest = Some(LongestStep::default());
        work(self)?;
        Ok(self.longest.take().unwrap_or_default())
    }

    /// Sends requests to volume `n`, all at once.
    pub fn send(&mut self, n: u8, requests: impl IntoIterator<Item = Request>) -> Result<()> {
        let session = SessionId(n.into());
        self.run(requests.into_iter().map(|request| Input::Request { session, seq: 1, request }))
    }

    /// Writes one or two `blocks` at each of the `offsets` of volume `n`, all at once.
    pub fn write(&mut self, n: u8, offsets: &[u64], blocks: u64, era: Era) -> Result<()> {
        let requests = offsets.iter().map(|&offset| self.write_request(offset, blocks, era));
        self.send(n, requests.collect::<Vec<_>>())
    }

    pub(crate) fn write_request(&self, offset: u64, blocks: u64, era: Era) -> Request {
        let data = self.zeros.slice(0..(blocks * BLOCK) as usize);
        let crc = self.crcs[blocks as usize - 1];
        Request::write(offset, data, crc, era)
    }

    /// Allocates all extents of volume `n`, whose `size` is a multiple of 1 GiB.
    pub fn fill(&mut self, n: u8, size: u64, era: Era) -> Result<()> {
        const WINDOW: u64 = 1 << 30;
        for start in (0..size).step_by(WINDOW as usize) {
            // Each write begins two extents.
            let offsets: Vec<u64> =
                (start + EXTENT - BLOCK..start + WINDOW).step_by(2 * EXTENT as usize).collect();
            for batch in offsets.chunks(64) {
                self.write(n, batch, 2, era)?;
            }
            self.send(n, [Request::SyncPoint { number: 1 }])?;
        }
        Ok(())
    }

    /// Ends an era of volume `n` as its engine would.
    pub fn close_era(&mut self, n: u8, era: Era) -> Result<()> {
        self.send(n, [Request::CloseEra { era }, Request::SyncPoint { number: era.0 }])
    }

    fn run(&mut self, inputs: impl IntoIterator<Item = Input>) -> Result<()> {
        let mut inputs = VecDeque::from_iter(inputs);
        let mut out = Vec::new();
        while let Some(input) = inputs.pop_front() {
            self.step(input, &mut out)?;
            for output in out.drain(..) {
                inputs.extend(self.perform(output)?);
            }
            if inputs.is_empty() && !self.withholds_ticks && std::mem::take(&mut self.tick_due) {
                inputs.push_back(Input::Tick);
            }
        }
        match std::mem::take(&mut self.unanswered) {
            0 => Ok(()),
            count => bail!("{count} requests were not answered"),
        }
    }

    pub(crate) fn pass(&mut self, time: Duration) {
        self.now = self.now.after(time);
    }

    pub(crate) fn step(&mut self, input: Input, out: &mut Vec<Output>) -> Result<()> {
        self.unanswered +=
            usize::from(matches!(input, Input::Request { .. } | Input::Admin { .. }));
        let clock = || ClockId::CLOCK_THREAD_CPUTIME_ID.now().map(Duration::from);
        let free = self.longest.map_or(0, |_| self.store.stats().free);
        let began = self.longest.map(|_| clock()).transpose()?;
        self.store.step(self.now, input, out);
        if let Some((longest, began)) = self.longest.as_mut().zip(began) {
            longest.processor_time = longest.processor_time.max(clock()? - began);
            let bytes = |output: &Output| {
                if let Output::Write { data, .. } = output { data.len() as u64 } else { 0 }
            };
            longest.bytes_written = longest.bytes_written.max(out.iter().map(bytes).sum());
            let freed = self.store.stats().free.saturating_sub(free);
            longest.bytes_freed = longest.bytes_freed.max(freed);
        }
        Ok(())
    }

    pub(crate) fn perform(&mut self, output: Output) -> Result<Option<Input>> {
        let is_payload =
            |data: &Buf| self.zeros.as_slice().as_ptr_range().contains(&data.as_slice().as_ptr());
        let (id, result) = match output {
            Output::Read { id, offset, len } => {
                let mut buf = BufMut::with_len(len as usize);
                (id, IoResult::Read(self.disk.read_at(offset, &mut buf).map(|()| buf.freeze())))
            }
            Output::Write { id, offset, data, .. } if !is_payload(&data) => {
                (id, IoResult::Done(self.disk.write_at(offset, &data)))
            }
            Output::Write { id, .. } | Output::Zero { id, .. } | Output::Sync { id } => {
                (id, IoResult::Done(Ok(())))
            }
            Output::Reply { .. } | Output::AdminDone { .. } => {
                self.unanswered -= 1;
                return match output {
                    Output::Reply { reply: Reply::Failed(error), .. } => Err(error.into()),
                    Output::AdminDone { result: Err(error), .. } => Err(error.into()),
                    _ => Ok(None),
                };
            }
            Output::Timer(at) => {
                self.tick_due |= at <= self.now;
                return Ok(None);
            }
            _ => return Ok(None),
        };
        Ok(Some(Input::Io { id, result }))
    }
}
