//! The attach sequence (R2): obtain an epoch, seal and reconcile the replicas, activate, create the
//! device.

use super::describe::describe;
use super::device::{Device, Frontend};
use super::keys::check_unlocked;
use super::operations::{Origin, run_to_completion};
use super::part::{Attacher, COMMAND_TIMEOUT};
use super::reclaim::request_yield;
use super::state::{Attachment, Event, Role, State};
use super::{end, limits};
use crate::node::{ISR_CHANGE, Node};
use crate::status::{CommandError, data_status};
use client::api::{self, EventKind};
use core::ops::Range;
use core::time::Duration;
use encryption::DataKey;
use engine::IsrView;
use metadata::{Command, Done, Migration, Refused, Volume};
use policy::attachment::{
    AfterRefusal, RECHECK_INTERVAL, activated, after_refusal, is_ours, members, situation,
};
use runtime::{Instant, timeout, timeout_at};
use std::collections::BTreeSet;
use std::sync::Arc;
use tonic::Status;
use types::plant::{Bug, planted};
use types::{EngineInstance, Epoch, ErrorCode, InSync, IsrVersion, ReplicaId, VolumeId};

/// How long an attach waits for the previously attached node to be fenced.
const FENCE_WAIT: Duration = Duration::from_secs(60);
/// How long an inherited device waits for a new epoch before its I/O fails.
const RESUME_WAIT: Duration = Duration::from_secs(30);
/// How long an attachment without a device, or the target of a migration, waits for the volume. Both are retried.
const INTERNAL_WAIT: Duration = Duration::from_secs(5);
/// How long the engine may take to seal and reconcile, including a second attempt.
const ENGINE_START_TIMEOUT: Duration = Duration::from_secs(30);

/// Attaches `volume` here, unless it is attached to another node that is up.
pub(super) async fn attach_now(
    attacher: &Arc<Attacher>,
    volume: VolumeId,
    frontend: Option<Frontend>,
    key: Option<DataKey>,
) -> Result<api::Attachment, Status> {
    let operation = attacher.operations.begin_after_background(volume, Origin::Request).await?;
    let attacher = Arc::clone(attacher);
    run_to_completion("the attach", async move {
        let _operation = operation;
        run(&attacher, volume, frontend, key).await
    })
    .await
}

async fn run(
    attacher: &Attacher,
    volume: VolumeId,
    frontend: Option<Frontend>,
    key: Option<DataKey>,
) -> Result<api::Attachment, Status> {
    if let Some(present) = healthy(attacher, volume, frontend).await? {
        return Ok(present);
    }
    check_unlocked(&attacher.node.meta.state(), volume, key.as_ref())?;
    let frontend = attacher.frontend(frontend)?;
    end::tear_down(attacher, volume).await;
    let begun = crate::clock::boottime();
    let instance = EngineInstance(runtime::new_uuid());
    let epoch = admit(attacher, volume, instance, &Purpose::NewDevice).await?;
    match serve(attacher, volume, epoch, instance, frontend, key).await {
        Ok(device) => {
            attacher.attachments.apply(volume, Event::AddDevice(device));
        }
        Err(status) => {
            tracing::warn!(node = %attacher.node.config.node, %volume, %epoch, error = status.message(), "attach failed");
            end::abort_attach(attacher, volume, epoch, instance).await;
            return Err(status);
        }
    }
    let took = crate::clock::boottime().since(begun);
    let message = format!("device ready after {:.3} s", took.as_secs_f64());
    attacher.node.events.local(EventKind::DeviceReady, Some(volume), Some(epoch), &message);
    describe(attacher, volume)
        .await
        .ok_or_else(|| Status::aborted(format!("volume {volume} was superseded while attaching")))
}

/// Returns the existing attachment, if it is healthy.
pub(super) async fn healthy(
    attacher: &Attacher,
    volume: VolumeId,
    frontend: Option<Frontend>,
) -> Result<Option<api::Attachment>, Status> {
    let Some(attachment) = attacher.attachments.get(volume) else { return Ok(None) };
    let ours = match attachment.role() {
        Some(Role::Source) => {
            return Err(Status::failed_precondition(ErrorCode::VolumeMigrating.tag(format!(
                "volume {volume} has migrated away from its device on this node: detach it here first"
            ))));
        }
        Some(Role::Target) => true,
        None => attachment.is_granted(&attacher.node.meta.state(), volume),
    };
    match describe(attacher, volume).await {
        Some(present) if ours && !present.failed => {
            let wanted = frontend.map_or("a kernel device", Frontend::as_str);
            let fits = match frontend {
                Some(frontend) => present.frontend == frontend.as_str(),
                None => !present.device.is_empty(),
            };
            if fits {
                return Ok(Some(present));
            }
            Err(Status::already_exists(format!(
                "volume {volume} is attached here with front-end {:?}, not {wanted:?}: detach it \
                 first",
                present.frontend
            )))
        }
        _ => Ok(None),
    }
}

/// Why an epoch is requested.
#[derive(Debug)]
pub(super) enum Purpose {
    /// For a new device.
    NewDevice,
    /// For an engine without a device: a snapshot, revert or offline rebuild.
    Internal,
    /// For the target of the migration `id`. Granted only if nobody else has attached since it began (R36).
    Migration { id: EngineInstance },
    /// For an inherited device that one of `engines` served. Granted only if no other engine
    /// has had the volume since (R14).
    Resume { engines: BTreeSet<EngineInstance>, unreplicated: Option<Vec<Range<u64>>> },
}

impl Purpose {
    const fn resumes(&self) -> bool {
        matches!(self, Self::Resume { .. })
    }

    fn wait_timeout(&self) -> Duration {
        match self {
            Self::NewDevice => FENCE_WAIT,
            Self::Internal | Self::Migration { .. } => INTERNAL_WAIT,
            Self::Resume { .. } => RESUME_WAIT,
        }
    }

    /// Timeout of one command. A caller can retry an attach, but resuming a device has only one
    /// chance and therefore waits until `deadline`.
    fn command(&self, deadline: Instant) -> Duration {
        if self.resumes() {
            deadline.saturating_duration_since(Instant::now())
        } else {
            COMMAND_TIMEOUT
        }
    }

    /// Whether the volume's record allows this request. The record's epoch serves as the
    /// compare-and-set.
    fn allows(&self, record: Option<&Volume>) -> bool {
        match self {
            // A missing volume may just not be applied here yet, so the leader decides.
            Self::NewDevice | Self::Internal => true,
            Self::Migration { id } => {
                record.is_some_and(|record| policy::migration::is_current(record, *id))
            }
            Self::Resume { .. } if planted(Bug::ResumeAfterAnotherEngine) => true,
            Self::Resume { engines, .. } => record
                .and_then(|record| record.attachment.instance())
                .is_some_and(|instance| engines.contains(&instance)),
        }
    }
}

/// Obtains an epoch from Raft and creates the attachment's local state.
pub(super) async fn admit(
    attacher: &Attacher,
    volume: VolumeId,
    instance: EngineInstance,
    purpose: &Purpose,
) -> Result<Epoch, Status> {
    let epoch = begin_epoch(attacher, volume, instance, purpose).await?;
    let resumes = purpose.resumes();
    tracing::info!(node = %attacher.node.config.node, %volume, %epoch, resumes, "attaching");
    attacher.attachments.insert(volume, Attachment { epoch, instance, state: State::Engine });
    Ok(epoch)
}

/// Requests the next epoch from Raft. If the attached node is down, fences it and waits for the seal.
pub(super) async fn begin_epoch(
    attacher: &Attacher,
    volume: VolumeId,
    instance: EngineInstance,
    purpose: &Purpose,
) -> Result<Epoch, Status> {
    let node = &attacher.node;
    let deadline = Instant::now() + purpose.wait_timeout();
    if purpose.resumes() {
        // The check below is final, so it must see the current state.
        node.proposer.catch_up(purpose.command(deadline)).await?;
    }
    let mut applied = node.meta.watch();
    loop {
        applied.borrow_and_update();
        let state = node.meta.state();
        let record = state.volumes.get(&volume);
        if !purpose.allows(record) {
            return Err(Status::aborted(format!(
                "volume {volume} has been attached by another engine"
            )));
        }
        let expected_epoch = record.map_or(Epoch::default(), |record| record.epoch);
        let internal = matches!(purpose, Purpose::Internal);
        let here = node.config.node;
        let begin = Command::BeginAttach { volume, node: here, instance, expected_epoch, internal };
        let refused = match node.proposer.propose(begin, purpose.command(deadline)).await {
            Ok(Done::Epoch { epoch, .. }) => return Ok(epoch),
            Ok(other) => return Err(Status::internal(format!("unexpected outcome {other:?}"))),
            Err(CommandError::Refused(refused)) => refused,
            Err(unknown) => return Err(unknown.into()),
        };
        match after_refusal(&refused) {
            AfterRefusal::Recheck if Instant::now() < deadline => continue,
            AfterRefusal::Wait => {
                if let Refused::AttachedInternally { node: attached_node, .. } = refused {
                    request_yield(attacher, volume, attached_node).await;
                }
                if let Some(fence) = policy::fence::for_attach(&state, &refused, internal)
                    && let Err(error) = node.proposer.propose(fence, COMMAND_TIMEOUT).await
                {
                    tracing::info!(node = %here, %volume, %error, "the volume was not fenced");
                }
                tracing::info!(node = %node.config.node, %volume, reason = %refused, "attach is waiting");
            }
            _ => return Err(CommandError::Refused(refused).into()),
        }
        // Compare with the state from before the proposal. The cause of the refusal may have gone
        // before the response arrived, and then no further change would come.
        let changed = async {
            let before = situation(&state, volume, node.config.node);
            while before == situation(&node.meta.state(), volume, node.config.node) {
                if applied.changed().await.is_err() {
                    return;
                }
            }
        };
        let recheck = deadline.min(Instant::now() + RECHECK_INTERVAL);
        if timeout_at(recheck, changed).await.is_err() && Instant::now() >= deadline {
            let waited = purpose.wait_timeout().as_secs();
            return Err(Status::deadline_exceeded(format!(
                "timed out after {waited} s: {refused}"
            )));
        }
    }
}

/// Seals, reconciles, activates and creates the device.
async fn serve(
    attacher: &Attacher,
    volume: VolumeId,
    epoch: Epoch,
    instance: EngineInstance,
    frontend: Frontend,
    key: Option<DataKey>,
) -> Result<Arc<dyn Device>, Status> {
    // Raft cannot tell a new device on the attached node from a resumed one, which continues a migration.
    end::end_migration(&attacher.node, volume, Migration::involves).await?;
    activate(attacher, volume, epoch, instance, &Purpose::NewDevice, key.as_ref()).await?;
    attacher.devices.create(volume, frontend, instance, key).await
}

/// Seals, reconciles and activates. I/O may start afterwards.
pub(super) async fn activate(
    attacher: &Attacher,
    volume: VolumeId,
    epoch: Epoch,
    instance: EngineInstance,
    purpose: &Purpose,
    key: Option<&DataKey>,
) -> Result<(), Status> {
    let node = &attacher.node;
    let superseded =
        || Status::aborted(format!("volume {volume} was taken over while attaching at {epoch}"));
    let state = node.meta.state();
    let record = state.volumes.get(&volume).ok_or_else(superseded)?;
    // Only now is the volume certain to be in the local state. An engine without a device only
    // moves ciphertext and needs no key.
    if !matches!(purpose, Purpose::Internal) {
        check_unlocked(&state, volume, key)?;
    }
    let spec = engine::EngineConfig {
        cluster: node.config.cluster,
        volume,
        size: record.size,
        epoch,
        instance,
        process: node.process,
        snapshots_only: record.is_deleted(),
        resumed: purpose.resumes(),
        unreplicated: match purpose {
            Purpose::Resume { unreplicated, .. } => unreplicated.clone(),
            Purpose::NewDevice | Purpose::Internal | Purpose::Migration { .. } => None,
        },
        timeouts: node.config.timeouts,
        isr_version: record.isr_version,
        members: members(&state, record, node.config.node),
    };
    let isr_version = record.isr_version;
    let start = timeout(ENGINE_START_TIMEOUT, attacher.data.start_engine(spec, key.cloned()));
    let in_sync: Vec<InSync> = tokio::select! {
        biased;
        started = start => match started {
            Ok(Ok(in_sync)) => in_sync,
            Ok(Err(error)) => return Err(data_status("starting the engine", &error)),
            Err(_) => return Err(Status::unavailable(ErrorCode::FencingInProgress.tag("the engine found no in-sync replica in time"))),
        },
        () = revoked(node, volume, epoch, instance) => return Err(superseded()),
    };
    // Until the outcome is known, the record may have either ISR, so I/O must not start.
    let isr: Vec<ReplicaId> = in_sync.iter().map(|member| member.replica).collect();
    let activate = Command::Activate { volume, epoch, instance, isr: in_sync, isr_version };
    let within = if purpose.resumes() || record.isr.iter().all(|replica| isr.contains(replica)) {
        purpose.command(Instant::now() + purpose.wait_timeout())
    } else {
        // Time out quickly: by the time Raft has a leader again, an excluded replica may be the
        // only one left. The next attempt then tries all of them.
        ISR_CHANGE
    };
    let commit =
        commit_activation(Arc::clone(node), volume, instance, isr.clone(), activate, within);
    let version = if planted(Bug::ActivateWithoutCommit) {
        runtime::spawn(commit);
        isr_version.next()
    } else {
        commit.await?
    };
    // Apply the current limits before the first I/O; `watch` applies later changes.
    if let Some(record) = node.meta.state().volumes.get(&volume) {
        limits::apply(attacher, record);
    }
    attacher
        .data
        .activate(volume, IsrView { version, isr })
        .await
        .map_err(|error| data_status("activating the engine", &error))?;
    tracing::info!(node = %node.config.node, %volume, %epoch, "active");
    Ok(())
}

/// Proposes the command `activate`, which makes `isr` the ISR, and returns the ISR's new version.
async fn commit_activation(
    node: Arc<Node>,
    volume: VolumeId,
    instance: EngineInstance,
    isr: Vec<ReplicaId>,
    activate: Command,
    within: Duration,
) -> Result<IsrVersion, Status> {
    match node.proposer.propose(activate, within).await {
        Ok(Done::Isr { isr_version, .. }) => Ok(isr_version),
        Ok(other) => Err(Status::internal(format!("unexpected outcome {other:?}"))),
        // The command is not repeated, but Raft may only be busy with the other volumes of a node.
        Err(unknown @ CommandError::Unknown { .. }) if within == ISR_CHANGE => {
            node.proposer.catch_up(COMMAND_TIMEOUT).await?;
            Ok(activated(&node.meta.state(), volume, instance, &isr).ok_or(unknown)?)
        }
        Err(error) => Err(error.into()),
    }
}

/// Completes when the record no longer grants the volume to this engine.
async fn revoked(node: &Node, volume: VolumeId, epoch: Epoch, instance: EngineInstance) {
    let mut applied = node.meta.watch();
    loop {
        applied.borrow_and_update();
        if !is_ours(&node.meta.state(), volume, epoch, instance) {
            return;
        }
        if applied.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}
