//! The replication engine of one attached volume.
//!
//! An [`Engine`] runs on the node that uses the volume. It mirrors each write to the volume's
//! replicas, serves reads from one of them, and brings replicas that have fallen behind up to date.
//! It is a pure state machine: [`Engine::step`] takes one [`Input`] and appends [`Output`]s. It
//! never reads a clock, opens a socket or talks to the kernel, so the daemon and the simulator run
//! exactly the same code.
//!
//! # The protocol
//!
//! Raft stores two things for each volume. The **epoch** is a number that is raised for every
//! attachment, and identifies the one engine that may write. The **ISR** (in-sync replica set)
//! lists the replicas that have every flushed write. Data never passes through Raft. The rules
//! cited here as R1 to R37 are in `docs/internals/rules.md`.
//!
//! **Attach.** The engine first *seals* the ISR members that it can reach: each one durably records
//! the new epoch and from then on refuses older ones (R3). An earlier engine needs all members to
//! acknowledge a write and can no longer change the ISR, so one seal is enough to shut it out. If
//! the previous attachment ended uncleanly, the members may differ in writes that were never
//! acknowledged. The engine then picks one as the source, and either reconciles the others with it
//! or leaves them out (R20). I/O starts once Raft has committed the resulting ISR (R2).
//!
//! **Writes.** A write locks its byte range, so that overlapping writes reach all replicas in the
//! same order (R16). It is sent to all ISR members in parallel and is complete only when all of
//! them have answered. There is no quorum on the data path. With write-back, it is acknowledged
//! earlier, by the local member (R28). A flush always waits for every member to sync its disk (R29).
//!
//! **Reads.** Every ISR member has all completed writes, so a read goes to just one, the local one
//! if possible. To rule out that a newer engine has taken over unnoticed, every reply from a
//! replica grants a short *lease*, and a replica does not confirm a newer seal before its lease has
//! run out. The engine answers reads only while it holds leases from all members (R8).
//!
//! **A replica fails.** Writes stall until Raft has committed an ISR without that replica, and are
//! then acknowledged (R4). The order matters: a later attach may choose any ISR member as its
//! source, so a replica must be out of the ISR before it misses an acknowledged write. If the
//! engine can neither reach the ISR nor shrink it within the I/O timeout, it fails permanently and
//! returns I/O errors.
//!
//! **A replica returns.** Writes are grouped into *eras* of about 30 seconds, and each replica
//! records for every 1 MiB region the last era in which it was written (R17). The engine *closes*
//! an era once all of its writes are durable on all members (R18). A resync therefore only has to
//! look at regions written since the last era that both sides have closed (R19). When the replica
//! has caught up and synced its disk, the engine asks Raft to add it to the ISR again (R5).
//!
//! The price of this design is that each flush is as slow as the slowest member, and that a
//! member's failure stalls I/O for a few seconds. In return, any single ISR member is enough to
//! recover the volume, and reads need no network round trip when a replica is local.
//!
//! # Lifecycle
//!
//! An engine serves one epoch. Attaching the volume again creates a new engine.
//!
//! ```text
//!        start              sealed, reconciled              committed
//!   New ───────▶ Attaching ───────────────────▶ Activating ───────────▶ Active
//!                    │                              │                     │ stop
//!                    ▼                              ▼                     ▼
//!                 Failed ◀──────────── fenced, or an I/O timed out  ── Stopping ─▶ Stopped
//! ```
//!
//! # Reading the code
//!
//! Start with `engine.rs`, which routes every input and event. `core/` has the state that safety
//! depends on: members, leases, in-flight requests, range locks and eras. The rest is divided into
//! *parts*, each of which owns its state and talks only to the core: `foreground/` (reads, writes
//! and flushes), `membership/` (links and ISR changes), `jobs/` (resync, repair, scrub, snapshots)
//! and `lifecycle/` (attach, stop and timeouts).
#![forbid(unsafe_code)]

mod api;
mod core;
mod engine;
mod foreground;
mod jobs;
mod lifecycle;
mod membership;

pub use crate::api::{
    Barrier, CompareResult, EngineConfig, Input, IsrAnswer, IsrChange, IsrView, LinkId, LostAction,
    MemberRole, MemberSpec, MemberStatus, Output, Pause, Progress, ResyncWindow, ScrubStatus,
    SnapshotError, SnapshotTaken, Status, UNREPLICATED_SLOTS, Waiting,
};
pub use crate::engine::Engine;

#[cfg(test)]
mod tests;
