//! A minimal driver for a store that was opened on an image.

use std::collections::{BTreeMap, VecDeque};

use kit::ids::hello;
use store::{Input, IoId, IoResult, OpenError, Output, SessionId, Store};
use types::{Instant, LEASE};
use wire::{Hello, Reply, Request, Role};

use crate::image::Image;
use crate::workload::Work;

/// An open store on an image. Its disk operations complete immediately.
pub(crate) struct Opened<'i, 'm> {
    pub(crate) store: Store,
    pub(crate) image: &'i mut Image<'m>,
    now: Instant,
    pub(crate) replies: BTreeMap<(SessionId, u64), Reply>,
    ended: VecDeque<(IoId, IoResult)>,
    next: u64,
    /// The store has asked for another step at once.
    tick_due: bool,
    /// Whether to carry out zeroing. It is postponed until a check writes, because it takes longer
    /// than everything else.
    zeroing: bool,
    postponed: Vec<(IoId, u64, u64)>,
}

impl<'i, 'm> Opened<'i, 'm> {
    /// Opens the pool.
    pub(crate) fn open(image: &'i mut Image<'m>, n: u8) -> Result<Self, OpenError> {
        Ok(Self {
            store: store::open(image, &Work::options(n))?,
            image,
            now: Instant(1),
            replies: BTreeMap::new(),
            ended: VecDeque::new(),
            next: 1,
            tick_due: false,
            zeroing: false,
            postponed: Vec::new(),
        })
    }

    /// Requests a seal of volume `n`. The reply arrives after [`Self::wait_for_leases`].
    pub(crate) fn attach(&mut self, n: u8, epoch: u64) -> (SessionId, u64) {
        let session = SessionId(u64::from(n));
        self.open_session(session, hello(n, epoch, Role::Engine));
        (session, self.send(session, Request::Seal))
    }

    pub(crate) fn open_session(&mut self, session: SessionId, hello: Hello) {
        self.step(Input::Open { session, hello });
    }

    /// Lets the leases from before the crash expire.
    pub(crate) fn wait_for_leases(&mut self) {
        self.finish();
        self.now = self.now.after(LEASE);
        self.step(Input::Tick);
        self.finish();
    }

    pub(crate) fn step(&mut self, input: Input) {
        let mut out = Vec::new();
        self.store.step(self.now, input, &mut out);
        for output in out {
            let done = match output {
                Output::Reply { session, seq, reply } => {
                    self.replies.insert((session, seq), reply);
                    continue;
                }
                Output::Read { id, offset, len } => {
                    (id, IoResult::Read(self.image.read(offset, len.into())))
                }
                Output::Write { id, offset, data, .. } => {
                    self.image.write(offset, data.len() as u64, Some(&data));
                    (id, IoResult::Done(Ok(())))
                }
                Output::Zero { id, offset, len } => {
                    if !self.zeroing {
                        self.postponed.push((id, offset, len));
                        continue;
                    }
                    self.image.write(offset, len, None);
                    (id, IoResult::Done(Ok(())))
                }
                Output::Sync { id } => (id, IoResult::Done(Ok(()))),
                Output::Timer(at) => {
                    self.tick_due |= at <= self.now;
                    continue;
                }
                _ => continue,
            };
            self.ended.push_back(done);
        }
    }

    pub(crate) fn finish(&mut self) {
        loop {
            if let Some((id, result)) = self.ended.pop_front() {
                self.step(Input::Io { id, result });
            } else if std::mem::take(&mut self.tick_due) {
                self.step(Input::Tick);
            } else {
                return;
            }
        }
    }

    pub(crate) fn send(&mut self, session: SessionId, request: Request) -> u64 {
        self.next += 1;
        self.step(Input::Request { session, seq: self.next, request });
        self.next
    }

    pub(crate) fn ask(&mut self, session: SessionId, request: Request) -> Result<Reply, String> {
        let what = match &request {
            Request::Read { offset, len } => format!("a read of {len} bytes at {offset}"),
            Request::Write { offset, .. } => format!("a write at {offset}"),
            other => format!("{other:?}"),
        };
        let seq = self.send(session, request);
        self.finish();
        match self.replies.remove(&(session, seq)) {
            None => Err(format!("{what} was not answered")),
            Some(Reply::Failed(error)) => Err(format!("{what} was refused: {error}")),
            Some(reply) => Ok(reply),
        }
    }

    pub(crate) fn start_zeroing(&mut self) {
        self.zeroing = true;
        for (id, offset, len) in std::mem::take(&mut self.postponed) {
            self.image.write(offset, len, None);
            self.ended.push_back((id, IoResult::Done(Ok(()))));
        }
        self.finish();
    }
}
