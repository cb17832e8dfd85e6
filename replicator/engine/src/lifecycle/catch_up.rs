//! Copies the writes that a crashed engine left unreplicated from the local member to another one, so that
//! the other can be the source of the attach (R28, docs/internals/decisions/replication.md).
//!
//! That is better than using the local member, whose recent checksums were lost in the same crash. The copy
//! only completes writes that were on their way, so it can be interrupted at any point.

use crate::core::{Answer, Core, Outcome, Purpose};
use wire::{Reply, Request};

#[derive(Clone, Copy)]
pub(super) struct CatchUp {
    pub target: usize,
    /// The number of writes that the target has yet to confirm.
    remaining: usize,
}

#[must_use]
pub(super) enum Progress {
    Copying,
    Done,
    Failed,
}

impl CatchUp {
    /// Returns `None` if it is unknown which writes the lagging `target` may lack.
    pub fn begin(core: &mut Core, local: usize, target: usize) -> Option<Self> {
        let writes = core.config().unreplicated.clone()?;
        for bytes in &writes {
            let read = Request::Read { offset: bytes.start, len: (bytes.end - bytes.start) as u32 };
            core.send_to(local, Purpose::CatchUp, read);
        }
        Some(Self { target, remaining: writes.len() })
    }

    pub fn answered(&mut self, core: &mut Core, answer: Answer) -> Progress {
        match (answer.request, answer.outcome) {
            (Some(Request::Read { offset, len }), Outcome::Replied(Reply::Data { data, crc }))
                if data.len() == len as usize && core.member(self.target).is_up() =>
            {
                let write = Request::write(offset, data, crc, core.era());
                core.send_to(self.target, Purpose::CatchUp, write);
            }
            (Some(Request::Write { .. }), Outcome::Replied(Reply::Done)) => self.remaining -= 1,
            _ => return Progress::Failed,
        }
        if self.remaining == 0 { Progress::Done } else { Progress::Copying }
    }
}
