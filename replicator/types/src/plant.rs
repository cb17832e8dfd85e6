//! Bugs that can be planted in the state machines, the data thread and the control plane, to prove that
//! the simulator finds them.
//!
//! With the feature `planted-bugs`, the simulator selects one bug per thread. Each call of
//! [`planted`] marks the place where the code then misbehaves. Without the feature, the call is a
//! compile-time `false` and generates no code. The daemon does not compile with the feature enabled
//! (see `replicator/src/lib.rs`).

/// Whether this build can plant bugs.
pub const ENABLED: bool = cfg!(feature = "planted-bugs");

/// A deliberate logic error, with the rule that it breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A write or flush is acknowledged when the first member has answered (R4, R28).
    AckBeforePeer,
    /// The engine stops waiting for a disconnected member before the ISR shrink has committed (R4).
    ShrinkAfterAck,
    /// The engine assumes that a peer is alive although it has received nothing from it while the
    /// engine itself was paused (R4).
    TrustSilence,
    /// An ISR shrink with an unknown outcome is retried unchanged, regardless of which members are
    /// reachable by then (R4).
    RepeatShrink,
    /// Reads are answered without leases (R8).
    ForgetReadLease,
    /// Reads are served from a resync target as if it were an ISR member (R5).
    ReadFromTarget,
    /// Overlapping writes are sent concurrently (R16).
    NoIntervalLock,
    /// A partial-block write reads the rest of its block before it holds the range lock (R16).
    RmwWithoutLock,
    /// The resync set covers the writes of this epoch instead of those since the last closed era
    /// (R19).
    DirtySinceAttach,
    /// An era is closed on the reachable members only, although the ISR in Raft has more (R18).
    CloseEraAlone,
    /// A region that a resync found identical keeps its older write-intent record on the target
    /// (R19).
    EqualWithoutIntent,
    /// The resync set covers the source's writes but not the target's (R19).
    SourceIntentsOnly,
    /// Chunks that are dirty only on the resync target are not copied (R19).
    SourceBitmapOnly,
    /// A target whose dirty bitmap is incomplete is not compared (R19).
    TrustIncompleteBitmap,
    /// A resync assumes that the target has not changed since the snapshot that both sides have (R19).
    TargetEqualsBase,
    /// A resync does not copy a write that was deferred to it (R21).
    DeferredForgotten,
    /// A member that returns after a reboot stays in the ISR (R9).
    KeepIsrAfterReboot,
    /// A target joins the ISR without a sync of its disk (R5).
    JoinWithoutFlush,
    /// A target joins the ISR before its regions are copied (R5).
    JoinBeforeCopied,
    /// A write that runs out of space on one member is not rolled back on the others.
    SkipRollback,
    /// After an unclean stop, all replicas that sealed stay in the ISR without being reconciled
    /// (R20).
    SkipReconcile,
    /// An attach uses the local replica as its source even if that host has rebooted (R20).
    AnySource,
    /// Resync copies without the range lock (R21).
    CopyWithoutLock,
    /// A stop is recorded as clean without any sync. The engine's flush, the closing of the era and
    /// the replica's own sync are all skipped, because any one of them would suffice (R20).
    StopWithoutFlush,
    /// A replica accepts sessions with an epoch below its sealed epoch (R3).
    AcceptOlderEpoch,
    /// A seal leaves older sessions open (R3).
    SealKeepsSessions,
    /// A seal is acknowledged while older sessions still have I/O in flight (R3).
    SealBeforeIoEnds,
    /// A seal does not wait for the granted lease to expire (R3).
    ForgetLeaseWait,
    /// Data is written before its write-intent record is durable (R17).
    IntentAfterData,
    /// A replica does not record the boot under which it is written (R9).
    NoInUseMark,
    /// A first write is acknowledged before the record that maps its extent is written.
    AckBeforeMap,
    /// A flush is answered without a sync (R29).
    FlushWithoutSync,
    /// A flush is answered by a sync that was running when its last write finished (R29).
    SyncSharesPast,
    /// A failed sync is retried (R13).
    RetrySync,
    /// A read error while copying an extent that a snapshot shares fails the whole replica (R13).
    FailByRead,
    /// A pool does not open if one of its superblocks cannot be read.
    NeedBothSuperblocks,
    /// A node accepts another pool of the same cluster as its own (R11).
    TrustSwappedPool,
    /// A node accepts an older image of its pool as current (R11).
    TrustOlderImage,
    /// An extent is reallocated while it still contains its previous owner's data (R23).
    ServeUnzeroedExtents,
    /// An extent is reused before the record that freed it is durable (R23).
    ReuseBeforeUnmapped,
    /// An extent is overwritten before the record that ended its sharing is durable (R26).
    OverwriteBeforeUnshared,
    /// Blocks are copied back into a base before the record that removed its last user is durable (R26).
    CopyBackBeforeUnshared,
    /// A list of differences has only the blocks of the topmost redirect extent (R19).
    DifferencesIgnoreChain,
    /// A resync leaves out what a clone inherited or a revert changed (R19).
    ResyncIgnoresReplacedHead,
    /// Data read from disk is not verified against its checksum (R23).
    SkipChecksums,
    /// GrowIsr does not compare the ISR's version (R1).
    GrowStaleVersion,
    /// ShrinkIsr is accepted from an earlier epoch (R1).
    ShrinkStaleEpoch,
    /// Replicas are compared by the CRC32C of their blocks (R19).
    CompareByCrc,
    /// A snapshot is taken while writes are in flight, and replicas do not refuse it (R26).
    SnapshotWithoutHold,
    /// A member of a group snapshot releases its writes before the others hold theirs (R26).
    ReleaseBeforeGroup,
    /// An extent that a snapshot uses is overwritten in place (R26).
    OverwriteSnapshot,
    /// A vote is sent before it is durable.
    ForgetVote,
    /// A leader answers a read index from its local state, without confirming it with a quorum
    /// (R6).
    StaleReadIndex,
    /// A recovery calls a volume intact although an absent replica may have continued alone (R30).
    TrustSurvivors,
    /// A member takes part in Raft with a log that is older than its pool's catalog (R32).
    TrustOlderLog,
    /// A restored Raft log that has outgrown a catalog is taken for its continuation (R32).
    CompareLogByIndex,
    /// A read goes to a member that has yet to complete an acknowledged write (R28).
    ReadLaggingMember,
    /// A flush is answered without the acknowledged writes that it overtook (R29).
    FlushOvertakesWrites,
    /// A device is resumed from a member that may lack acknowledged writes (R10, R28).
    ResumeFromLaggingMember,
    /// An attach starts I/O without waiting for its `Activate` to commit (R2).
    ActivateWithoutCommit,
    /// A device is resumed although another engine has had its volume meanwhile (R14).
    ResumeAfterAnotherEngine,
    /// A proposal returns before its command is applied on the proposing node.
    AnswerBeforeApplied,
    /// An ISR change whose proposal has timed out is reported to the engine as committed (R4).
    AssumeIsrChanged,
    /// The members of a group snapshot are taken without a coordinator (R26).
    GroupWithoutBarriers,
    /// A revert is recorded in Raft before the replicas have carried it out (R26).
    RecordRevertFirst,
    /// The source of a migration acknowledges a write after the hand-over, as it does a flush (R36).
    AckAfterHandOver,
    /// A replica outside the ISR is deleted although the others have lost blocks (R37).
    DeleteDespiteLoss,
    /// A replica is deleted in favour of a seeded one that no scrub has read (R37).
    TrustSeed,
    /// A resync marks a block as lost whenever no checksum confirms the target's copy (R37).
    MarkIntactAsLost,
    /// A loss is accepted while a replica that may have the block is absent (R37).
    AcceptWithoutReplica,
    /// A data thread that was woken by a completion goes by the time of its previous turn (R8).
    StaleClock,
    /// An unreplicated write is not entered in its device's write-back log (R28).
    SkipWriteBackLog,
    /// A write that must be durable when it completes goes to the disk as a plain one (R17).
    DropDsync,
    /// The bytes that a socket does not accept at once are never sent.
    LoseShortSend,
    /// A marker that is overdue counts against its path's window for ever.
    LeakWindow,
    /// Flow control lets an ordered flush overtake the writes that it covers (R29).
    UnorderedFlush,
    /// A write is encrypted as if it began at the start of its block.
    EncryptAtBlockStart,
    /// A flush leaves out a member that has confirmed a write without making it durable (R29).
    FlushTrustsCache,
    /// A durable write is answered although a record that it depends on is only in the disk's cache (R29).
    DurableBeforeRecord,
    /// A durable write is answered although earlier writes are only in the disk's cache (R29).
    DurableAlone,
}

impl Bug {
    /// Every bug, with its name on the simulator's command line.
    pub const ALL: &[(Self, &str)] = &[
        (Self::AckBeforePeer, "ack-before-peer"),
        (Self::ShrinkAfterAck, "shrink-after-ack"),
        (Self::TrustSilence, "trust-silence"),
        (Self::RepeatShrink, "repeat-shrink"),
        (Self::ForgetReadLease, "forget-read-lease"),
        (Self::ReadFromTarget, "read-from-target"),
        (Self::NoIntervalLock, "no-interval-lock"),
        (Self::RmwWithoutLock, "rmw-without-lock"),
        (Self::DirtySinceAttach, "dirty-since-attach"),
        (Self::CloseEraAlone, "close-era-alone"),
        (Self::EqualWithoutIntent, "equal-without-intent"),
        (Self::SourceIntentsOnly, "source-intents-only"),
        (Self::SourceBitmapOnly, "source-bitmap-only"),
        (Self::TrustIncompleteBitmap, "trust-incomplete-bitmap"),
        (Self::TargetEqualsBase, "target-equals-base"),
        (Self::DeferredForgotten, "deferred-forgotten"),
        (Self::KeepIsrAfterReboot, "keep-isr-after-reboot"),
        (Self::JoinWithoutFlush, "join-without-flush"),
        (Self::JoinBeforeCopied, "join-before-copied"),
        (Self::SkipRollback, "skip-rollback"),
        (Self::SkipReconcile, "skip-reconcile"),
        (Self::AnySource, "any-source"),
        (Self::CopyWithoutLock, "copy-without-lock"),
        (Self::StopWithoutFlush, "stop-without-flush"),
        (Self::AcceptOlderEpoch, "accept-older-epoch"),
        (Self::SealKeepsSessions, "seal-keeps-sessions"),
        (Self::SealBeforeIoEnds, "seal-before-io-ends"),
        (Self::ForgetLeaseWait, "forget-lease-wait"),
        (Self::IntentAfterData, "intent-after-data"),
        (Self::NoInUseMark, "no-in-use-mark"),
        (Self::AckBeforeMap, "ack-before-map"),
        (Self::FlushWithoutSync, "flush-without-sync"),
        (Self::SyncSharesPast, "sync-shares-past"),
        (Self::RetrySync, "retry-sync"),
        (Self::FailByRead, "fail-by-read"),
        (Self::NeedBothSuperblocks, "need-both-superblocks"),
        (Self::TrustSwappedPool, "trust-swapped-pool"),
        (Self::TrustOlderImage, "trust-older-image"),
        (Self::ServeUnzeroedExtents, "serve-unzeroed-extents"),
        (Self::ReuseBeforeUnmapped, "reuse-before-unmapped"),
        (Self::SkipChecksums, "skip-checksums"),
        (Self::GrowStaleVersion, "grow-stale-version"),
        (Self::ShrinkStaleEpoch, "shrink-stale-epoch"),
        (Self::CompareByCrc, "compare-by-crc"),
        (Self::SnapshotWithoutHold, "snapshot-without-hold"),
        (Self::ReleaseBeforeGroup, "release-before-group"),
        (Self::OverwriteSnapshot, "overwrite-snapshot"),
        (Self::ResyncIgnoresReplacedHead, "resync-ignores-replaced-head"),
        (Self::ForgetVote, "forget-vote"),
        (Self::StaleReadIndex, "stale-read-index"),
        (Self::TrustSurvivors, "trust-survivors"),
        (Self::TrustOlderLog, "trust-older-log"),
        (Self::CompareLogByIndex, "compare-log-by-index"),
        (Self::ReadLaggingMember, "read-lagging-member"),
        (Self::FlushOvertakesWrites, "flush-overtakes-writes"),
        (Self::ResumeFromLaggingMember, "resume-from-lagging-member"),
        (Self::ActivateWithoutCommit, "activate-without-commit"),
        (Self::ResumeAfterAnotherEngine, "resume-after-another-engine"),
        (Self::AnswerBeforeApplied, "answer-before-applied"),
        (Self::AssumeIsrChanged, "assume-isr-changed"),
        (Self::GroupWithoutBarriers, "group-without-barriers"),
        (Self::RecordRevertFirst, "record-revert-first"),
        (Self::AckAfterHandOver, "ack-after-hand-over"),
        (Self::DeleteDespiteLoss, "delete-despite-loss"),
        (Self::TrustSeed, "trust-seed"),
        (Self::MarkIntactAsLost, "mark-intact-as-lost"),
        (Self::AcceptWithoutReplica, "accept-without-replica"),
        (Self::StaleClock, "stale-clock"),
        (Self::SkipWriteBackLog, "skip-write-back-log"),
        (Self::DropDsync, "drop-dsync"),
        (Self::LoseShortSend, "lose-short-send"),
        (Self::LeakWindow, "leak-window"),
        (Self::UnorderedFlush, "unordered-flush"),
        (Self::EncryptAtBlockStart, "encrypt-at-block-start"),
        (Self::FlushTrustsCache, "flush-trusts-cache"),
    ];
}

#[cfg(feature = "planted-bugs")]
thread_local! {
    static PLANTED: core::cell::Cell<Option<Bug>> = const { core::cell::Cell::new(None) };
}

/// Selects the bug for this thread; `None` removes it.
#[cfg(feature = "planted-bugs")]
pub fn plant(bug: Option<Bug>) {
    PLANTED.set(bug);
}

/// Whether `bug` is planted in this thread.
#[cfg(feature = "planted-bugs")]
#[must_use]
pub fn planted(bug: Bug) -> bool {
    PLANTED.get() == Some(bug)
}

/// Always false: this build cannot plant bugs.
#[cfg(not(feature = "planted-bugs"))]
#[must_use]
#[inline(always)]
pub const fn planted(bug: Bug) -> bool {
    let _ = bug;
    false
}
