//! The barriers of the group snapshots that this node coordinates (R26). They are volatile: without
//! its coordinator, a group is aborted.

use engine::Barrier;
use policy::group::Barriers;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::watch;
use tonic::Status;
use types::SnapshotId;

/// A group's barriers, or the first failure of a member.
type Progress = watch::Sender<Result<Barriers, Status>>;

/// The progress of each group, under the id of each member.
#[derive(Debug, Default)]
pub(super) struct Coordinator(Mutex<BTreeMap<SnapshotId, Progress>>);

impl Coordinator {
    fn groups(&self) -> MutexGuard<'_, BTreeMap<SnapshotId, Progress>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Serves the barriers of a group until the result is dropped.
    pub(super) fn begin(&self, members: &[SnapshotId]) -> Attempt<'_> {
        let progress = Progress::new(Ok(Barriers::new(members.iter().copied())));
        self.groups().extend(members.iter().map(|member| (*member, progress.clone())));
        Attempt { of: self, progress }
    }

    /// Waits until all members have reached `barrier`; ABORTED if the group has failed or ended.
    pub(super) async fn arrive(&self, member: SnapshotId, barrier: Barrier) -> Result<(), Status> {
        let mut progress = {
            let groups = self.groups();
            let progress = groups.get(&member).ok_or_else(aborted)?;
            progress.send_if_modified(|state| {
                state.as_mut().is_ok_and(|barriers| barriers.arrive(member, barrier))
            });
            progress.subscribe()
        };
        let decided = progress.wait_for(|state| match state {
            Ok(barriers) => barriers.open() >= Some(barrier),
            Err(_) => true,
        });
        let is_open = decided.await.is_ok_and(|state| state.is_ok());
        if is_open { Ok(()) } else { Err(aborted()) }
    }
}

fn aborted() -> Status {
    Status::aborted("the group snapshot was aborted")
}

/// One attempt to take a group snapshot.
pub(super) struct Attempt<'c> {
    of: &'c Coordinator,
    progress: Progress,
}

impl Attempt<'_> {
    /// Aborts the other members, so that they release their writes at once.
    pub(super) fn fail(&self, status: Status) {
        self.progress.send_modify(|state| {
            if state.is_ok() {
                *state = Err(status);
            }
        });
    }

    /// The first failure, of which any others are consequences.
    pub(super) fn result(&self) -> Result<(), Status> {
        self.progress.borrow().as_ref().map(drop).map_err(Status::clone)
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        self.of.groups().retain(|_, progress| !progress.same_channel(&self.progress));
    }
}
