//! Finds the background jobs that make no progress (docs/internals/decisions/rebuilds.md).
//!
//! The applied state says which jobs there must be, so a job that never starts is found too. The
//! nodes and the controller add how far each has come, and its last error. All kinds of jobs are
//! judged by one rule, in [`Progress`].

#[cfg(test)]
mod tests;

use crate::capacity::is_new;
use crate::family::arriving;
use crate::liveness::STALL_THRESHOLD;
use crate::replace::awaits_scrub;
use crate::targets::{Targets, another_replica};
use core::time::Duration;
use metadata::{Command, Lifecycle, Location, PoolMode, Replica, ReplicaState, State, Volume};
use std::collections::{BTreeMap, BTreeSet};
use types::{Instant, NodeId, PoolId, ReplicaId, VolumeId};

/// A job is stalled after this long without progress.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// An import that has been idle for this long gives way to a drain.
const IDLE_IMPORT_TIMEOUT: Duration = Duration::from_secs(600);
/// How often the nodes measure their jobs, and the leader judges them.
pub const JOB_INTERVAL: Duration = Duration::from_secs(2);
/// Once a job has started over this often without getting further, repeated work is no progress.
const MAX_RESTARTS: u32 = 3;
/// Replaces [`MAX_RESTARTS`] for an attempt that has lasted for [`STALL_TIMEOUT`]. A rebuild that
/// takes hours may well be interrupted a few times.
const MAX_SLOW_RESTARTS: u32 = 10;
/// How long a report or an error counts. The controller reports at least once a minute.
const REPORT_TIMEOUT: Duration = Duration::from_secs(180);
/// How long a new replica that has failed counts after its removal. The next attempt begins within this
/// time.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a volume that has failed to give a seed is not asked again.
pub(crate) const SEED_RETRY_TIMEOUT: Duration = Duration::from_secs(600);
/// The most replicas beyond the desired number that a volume gets in place of stalled ones. If
/// those stall too, the fault lies with the source.
const MAX_EXTRA_REPLICAS: usize = 2;
/// The most pools that are compared to explain why replicas cannot move.
const EXPLAIN_POOLS: usize = 16_384;
/// The leader does not know how far a backup has come.
const BACKUP_OVERDUE: &str =
    "it is overdue; if one is running, it takes longer than its schedule allows";

/// What a job does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Rebuild,
    Move,
    Drain,
    Merge,
    /// The scrub that precedes the deletion of a surplus replica.
    Scrub,
    /// The restore of a backup, or the import of an image.
    Restore,
    Revert,
    Expansion,
    Creation,
    Deletion,
    /// A backup that is overdue.
    Backup,
    Schedule,
}

impl Kind {
    /// The name that users see.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Rebuild => "rebuild",
            Self::Move => "move",
            Self::Drain => "drain",
            Self::Merge => "merge",
            Self::Scrub => "scrub",
            Self::Restore => "restore",
            Self::Revert => "revert",
            Self::Expansion => "expansion",
            Self::Creation => "creation",
            Self::Deletion => "deletion",
            Self::Backup => "backup",
            Self::Schedule => "schedule",
        }
    }
}

/// What a job works on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// The target of a resync.
    Replica(ReplicaId),
    Volume(VolumeId),
    Pool(PoolId),
    /// The `namespace/name` of a schedule.
    Schedule(String),
    /// The `namespace/name` of a claim that is being restored.
    Claim(String),
}

/// The sender of a list of reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reporter {
    Node(NodeId),
    Controller,
}

/// What the process that runs a job knows about it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Rises with progress, and falls when the job starts over.
    pub done: u64,
    /// Empty if there was none.
    pub last_error: String,
}

/// All reports of one sender.
pub type Reports = BTreeMap<Subject, Report>;

/// A job without progress for at least [`STALL_TIMEOUT`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stalled {
    pub kind: Kind,
    pub subject: Subject,
    pub time: Duration,
    /// Empty if none is known.
    pub last_error: String,
}

/// A job that exists now, with what is known about it.
struct Observed {
    kind: Kind,
    subject: Subject,
    report: Report,
}

/// The history of one job.
#[derive(Debug, Default)]
struct Progress {
    done: u64,
    /// The highest value of `done` so far.
    furthest: u64,
    /// How often `done` has fallen since it reached `furthest`.
    restarts: u32,
    /// The time since `done` last fell.
    attempt: Duration,
    /// The time since the last progress.
    idle: Duration,
    last_error: String,
}

impl Progress {
    /// Records `report`, which is `passed` later than the previous one. A rise of `done` is progress,
    /// unless the job has started over too often without getting further than before.
    fn update(&mut self, report: Report, passed: Duration) {
        self.idle += passed;
        self.attempt += passed;
        if report.done > self.furthest {
            self.furthest = report.done;
            self.restarts = 0;
        }
        let is_long = self.attempt + JOB_INTERVAL >= STALL_TIMEOUT;
        let tolerated = if is_long { MAX_SLOW_RESTARTS } else { MAX_RESTARTS };
        if report.done < self.done {
            self.restarts += 1;
            self.attempt = Duration::ZERO;
        } else if report.done > self.done && self.restarts < tolerated {
            self.idle = Duration::ZERO;
        }
        self.done = report.done;
        if !report.last_error.is_empty() {
            self.last_error = report.last_error;
        }
    }
}

/// The jobs that this leader has seen. A new leader starts all their timers again (R6).
#[derive(Debug, Default)]
pub struct Jobs {
    reports: BTreeMap<Reporter, (Instant, Reports)>,
    /// The errors of the leader's own steps.
    errors: BTreeMap<VolumeId, (Instant, String)>,
    /// When each volume was last seen with a new replica that had failed.
    failed_targets: BTreeMap<VolumeId, Instant>,
    /// When a snapshot of each volume last failed to be taken as a seed.
    failed_seeds: BTreeMap<VolumeId, Instant>,
    running: BTreeMap<(Kind, Subject), Progress>,
    looked: Option<Instant>,
}

impl Jobs {
    /// Replaces the reports of `reporter`.
    pub fn record(&mut self, reporter: Reporter, reports: Reports, now: Instant) {
        self.reports.insert(reporter, (now, reports));
    }

    /// Records why the leader's last step for `volume` failed, or with `None` that it succeeded.
    pub fn record_step(&mut self, volume: VolumeId, error: Option<String>, now: Instant) {
        match error {
            Some(error) => self.errors.insert(volume, (now, error)),
            None => self.errors.remove(&volume),
        };
    }

    /// Updates the history of every job. Call it every [`JOB_INTERVAL`].
    pub fn look(&mut self, targets: &Targets<'_>, now: Instant, unix_ms: u64) {
        // While the leader did not run, it could receive no reports.
        let passed = now.since(self.looked.unwrap_or(now));
        self.looked = Some(now);
        let passed = passed.min(JOB_INTERVAL + STALL_THRESHOLD);
        self.expire(targets.state, now);

        // A job that is no longer observed loses its history.
        let mut before = core::mem::take(&mut self.running);
        for Observed { kind, subject, report } in self.observe(targets, now, unix_ms) {
            let job = (kind, subject);
            let mut progress = before.remove(&job).unwrap_or_default();
            progress.update(report, passed);
            self.running.insert(job, progress);
        }
    }

    /// Forgets the reports and failures that are too old, and the reports of nodes that are down.
    fn expire(&mut self, state: &State, now: Instant) {
        self.errors.retain(|_, (at, _)| now.since(*at) < REPORT_TIMEOUT);
        self.failed_targets.retain(|_, at| now.since(*at) < RETRY_TIMEOUT);
        self.failed_seeds.retain(|_, at| now.since(*at) < SEED_RETRY_TIMEOUT);
        self.reports.retain(|reporter, (at, _)| {
            let is_down = matches!(reporter, Reporter::Node(node) if state.is_down(*node));
            !is_down && now.since(*at) < REPORT_TIMEOUT
        });
    }

    /// Lists the jobs that exist now, and notes the volumes whose new replica has failed.
    fn observe(&mut self, targets: &Targets<'_>, now: Instant, unix_ms: u64) -> Vec<Observed> {
        let state = targets.state;
        let reports: BTreeMap<_, _> = self.reports.values().flat_map(|(_, list)| list).collect();

        let mut jobs = Vec::new();
        // These jobs are known only from their reports.
        for (subject, report) in &reports {
            let kind = match subject {
                Subject::Pool(_) => Kind::Merge,
                Subject::Schedule(_) => Kind::Schedule,
                Subject::Claim(_) => Kind::Restore,
                Subject::Replica(_) | Subject::Volume(_) => continue,
            };
            jobs.push(Observed { kind, subject: (*subject).clone(), report: (*report).clone() });
        }
        // These follow from the state, whether or not they are reported.
        for volume in state.volumes.values() {
            let own_error = self.errors.get(&volume.volume).map(|(_, error)| error);
            if has_failed_target(state, volume) {
                self.failed_targets.insert(volume.volume, now);
            }
            let start_fails =
                own_error.is_some() || self.failed_targets.contains_key(&volume.volume);
            for (kind, subject) in jobs_of(state, volume, start_fails, unix_ms) {
                let has_no_target = matches!(subject, Subject::Volume(_));
                if matches!(kind, Kind::Move | Kind::Drain)
                    && has_no_target
                    && waits_for_relatives(volume, targets)
                {
                    continue;
                }
                let mut report = reports.get(&subject).copied().cloned().unwrap_or_default();
                if kind == Kind::Restore {
                    report.done = restored(volume, targets);
                }
                if report.last_error.is_empty() {
                    report.last_error = own_error.cloned().unwrap_or_default();
                }
                if kind == Kind::Backup {
                    report.last_error = BACKUP_OVERDUE.to_owned();
                }
                jobs.push(Observed { kind, subject, report });
            }
        }
        jobs
    }

    /// Records that no snapshot of `volume` could be taken as a seed for a relative.
    pub(crate) fn record_failed_seed(&mut self, volume: VolumeId, now: Instant) {
        self.failed_seeds.insert(volume, now);
    }

    /// The volumes on which the rebuild of a relative must not depend: their own is stalled, or they have
    /// failed to give a seed.
    pub(crate) fn unreliable(&self, state: &State) -> BTreeSet<VolumeId> {
        let mut volumes: BTreeSet<VolumeId> = self.failed_seeds.keys().copied().collect();
        for ((kind, subject), progress) in &self.running {
            let volume = match (kind, subject) {
                (_, Subject::Replica(replica)) => {
                    state.replica(*replica).map(|(record, _)| record.volume)
                }
                (Kind::Rebuild, Subject::Volume(volume)) => Some(*volume),
                _ => None,
            };
            if let Some(volume) = volume
                && progress.idle >= STALL_TIMEOUT
            {
                volumes.insert(volume);
            }
        }
        volumes
    }

    /// The jobs that are stalled.
    #[must_use]
    pub fn stalled(&self, targets: &Targets<'_>) -> Vec<Stalled> {
        let mut stalled = Vec::new();
        for ((kind, subject), progress) in &self.running {
            if progress.idle < STALL_TIMEOUT {
                continue;
            }
            let refusal = match (kind, subject) {
                (Kind::Move | Kind::Drain, Subject::Volume(volume)) => refusal(*volume, targets),
                _ => None,
            };
            stalled.push(Stalled {
                kind: *kind,
                subject: subject.clone(),
                time: progress.idle,
                last_error: refusal.unwrap_or_else(|| progress.last_error.clone()),
            });
        }
        stalled
    }

    /// The command that deletes `volume`, if it is an idle import in a pool that is cordoned or being
    /// drained. Its replicas cannot move, and all its data are still in its image or backup.
    pub(crate) fn abort_idle_import(
        &self,
        targets: &Targets<'_>,
        volume: &Volume,
    ) -> Option<Command> {
        let progress = self.running.get(&(Kind::Restore, Subject::Volume(volume.volume)))?;
        let is_idle =
            progress.idle >= IDLE_IMPORT_TIMEOUT && volume.attachment.attached_node().is_none();
        let holds_up_drain =
            volume.replicas.values().any(|replica| targets.is_cordoned(replica.location()));
        if !is_idle || !holds_up_drain {
            return None;
        }
        let reason = format!(
            "the incomplete volume {:?} was deleted, because its pool is cordoned or being drained and \
             nothing has written it for {} min; start its import or restore again",
            volume.name,
            progress.idle.as_secs() / 60,
        );
        Some(Command::AbortPopulate { volume: volume.volume, reason })
    }

    /// The pools in which the resync of a replica of `volume` has failed for at least `time`, so
    /// that the replica is to be replaced like one that is unavailable (R27). A resync that is merely
    /// idle, without an error, does not count.
    pub(crate) fn failing_pools(&self, volume: &Volume, time: Duration) -> Vec<Location> {
        let mut pools = Vec::new();
        if volume.replicas.len() >= volume.repl as usize + MAX_EXTRA_REPLICAS {
            return pools;
        }
        for replica in volume.replicas.values().filter(|r| !volume.isr.contains(&r.replica)) {
            for kind in [Kind::Rebuild, Kind::Move, Kind::Drain] {
                if let Some(progress) = self.running.get(&(kind, Subject::Replica(replica.replica)))
                    && progress.idle >= time.max(STALL_TIMEOUT)
                    && !progress.last_error.is_empty()
                {
                    pools.push(replica.location());
                }
            }
        }
        pools
    }
}

/// Whether the move of `volume` depends on those of its relatives, which are jobs of their own.
fn waits_for_relatives(volume: &Volume, targets: &Targets<'_>) -> bool {
    let is_followed = |replica: &Replica| replica.leaving && targets.is_followed(volume, replica);
    targets.awaited_relative(volume).is_some() || volume.replicas.values().any(is_followed)
}

/// Whether a replica of `volume` has failed in a working pool before it was ever in sync.
fn has_failed_target(state: &State, volume: &Volume) -> bool {
    volume.replicas.values().any(|replica| {
        replica.state == ReplicaState::Failed
            && !volume.isr.contains(&replica.replica)
            && is_new(volume, replica)
            && !state.is_unavailable(replica)
    })
}

/// The jobs that `volume` is waiting for. Work that only waits for a node, a disk or free space is
/// left out, because that is reported as the cause. `start_fails` tells whether the leader's last
/// step for the volume, or a new replica of it, has failed.
fn jobs_of(
    state: &State,
    volume: &Volume,
    start_fails: bool,
    unix_ms: u64,
) -> Vec<(Kind, Subject)> {
    let engine_node = volume.attachment.attached_node();
    let engine_is_down = engine_node.is_some_and(|node| state.is_down(node));
    let is_served = state.has_live_replica(volume) && !engine_is_down;
    let is_live = volume.lifecycle == Lifecycle::Live;
    let kinds = [
        (Kind::Creation, volume.lifecycle == Lifecycle::Creating),
        (Kind::Restore, volume.lifecycle == Lifecycle::Populating),
        (Kind::Revert, is_served && volume.reverting_to().is_some()),
        (Kind::Expansion, is_served && is_live && volume.reserved() > volume.size),
        // A replica that a salvage may need is kept on purpose.
        (Kind::Deletion, (is_served || !is_live) && awaits_deletion(state, volume)),
        (Kind::Scrub, is_served && awaits_scrub(state, volume)),
        (Kind::Backup, is_live && is_backup_overdue(volume, unix_ms)),
    ];
    let mut jobs = Vec::new();
    for (kind, is_pending) in kinds {
        if is_pending {
            jobs.push((kind, Subject::Volume(volume.volume)));
        }
    }
    if is_served && volume.is_replicated() {
        jobs.extend(resync_jobs(state, volume, start_fails));
    }
    jobs
}

/// Whether an available replica of `volume` has yet to be deleted.
fn awaits_deletion(state: &State, volume: &Volume) -> bool {
    volume.replicas.values().any(|replica| {
        (replica.state == ReplicaState::Deleting || volume.lifecycle == Lifecycle::Deleting)
            && !state.is_unavailable(replica)
    })
}

fn is_backup_overdue(volume: &Volume, unix_ms: u64) -> bool {
    // Zero means that no backup is expected.
    let due = volume.backups.unwrap_or_default().due_unix_ms;
    due != 0 && due < unix_ms
}

/// The rebuilds, moves or drains of `volume`: one for each target, or one for the volume if it needs a
/// target and has none. `start_fails` is as for [`jobs_of`].
fn resync_jobs(state: &State, volume: &Volume, start_fails: bool) -> Vec<(Kind, Subject)> {
    let mut jobs = Vec::new();
    let departure = volume.replicas.values().filter_map(|r| departure(state, volume, r)).max();
    let kind = match departure {
        Some(kind) if !volume.degraded() => kind,
        _ => Kind::Rebuild,
    };
    for replica in arriving(state, volume) {
        // Each failed start has a new replica, so only a job of the volume spans them all.
        if replica.state == ReplicaState::Ready || !start_fails {
            jobs.push((kind, Subject::Replica(replica.replica)));
        }
    }
    let is_needed = kind != Kind::Rebuild || (start_fails && volume.degraded());
    if is_needed && jobs.is_empty() {
        jobs.push((kind, Subject::Volume(volume.volume)));
    }
    jobs
}

/// Why an in-sync `replica` has to leave its pool, if it has to.
fn departure(state: &State, volume: &Volume, replica: &Replica) -> Option<Kind> {
    if !volume.isr.contains(&replica.replica) {
        return None;
    }
    let node = state.nodes.get(&replica.node)?;
    if node.mode(node.pool(replica.pool)?) == PoolMode::Draining {
        return Some(Kind::Drain);
    }
    let is_allowed = volume.constraints.allows(&node.name, node.zone.as_deref());
    (replica.leaving || !is_allowed).then_some(Kind::Move)
}

/// A number that rises while data arrive in a volume that is being populated.
fn restored(volume: &Volume, targets: &Targets<'_>) -> u64 {
    let allocated = volume.replicas.values().filter_map(|replica| targets.allocated(replica)).max();
    allocated.unwrap_or(0) + volume.restore.map_or(0, |restore| restore.offset)
}

/// Why no pool takes the replica that has to leave `volume`, if none does.
fn refusal(volume: VolumeId, targets: &Targets<'_>) -> Option<String> {
    if targets.compared() >= EXPLAIN_POOLS {
        return None;
    }
    let volume = targets.state.volumes.get(&volume)?;
    let stays = |replica: &&Replica| {
        volume.isr.contains(&replica.replica) && departure(targets.state, volume, replica).is_none()
    };
    let staying = volume.replicas.values().filter(stays).map(|replica| replica.node).collect();
    let placed = targets.place(another_replica(volume, staying), targets.data_of(volume));
    placed.err().map(|refusal| format!("no other pool can take the replica: {refusal}"))
}
