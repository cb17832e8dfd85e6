//! Calls about this node and the volumes attached to it.

use super::{ControlService, validate};
use crate::access::tls;
use crate::attach;
use crate::convert;
use crate::convert::total;
use crate::pools::statistics;
use crate::rpc::node_names;
use crate::status::data_status;
use client::api::{self, EventKind};
use metadata::NodeStatus;
use std::collections::BTreeMap;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use types::VolumeId;

/// How long `holdfast status` shows a panic that the daemon has survived.
const PANIC_SHOWN_FOR: core::time::Duration = core::time::Duration::from_secs(3600);

/// Events buffered for a slow watcher before its stream applies backpressure.
const WATCH_BUFFER: usize = 64;
/// The limit of `CompareReplicasResponse::lost`.
const MAX_LOST_LISTED: usize = 1024;

/// What GetNode says about the volumes that are attached to this node.
#[derive(Default)]
struct Attached {
    attachments: Vec<api::Attachment>,
    tasks: Vec<api::Task>,
}

impl ControlService {
    /// The attachment of `volume` on this node. NOT_FOUND must be reliable, because the caller may
    /// then remove the volume's mounts.
    pub(super) async fn attachment(&self, volume: VolumeId) -> Result<api::Attachment, Status> {
        // Check this first: once the takeover has ended, the attachment exists.
        if self.0.attacher.takes_over(volume) {
            let message = format!("the device of volume {volume} is being taken over");
            return Err(Status::unavailable(message));
        }
        let attachment = attach::describe(&self.0.attacher, volume).await;
        attachment.ok_or_else(|| {
            let id = volume.to_string();
            let dead = self.0.attacher.dead_mounts();
            let users = dead.iter().filter(|mount| mount.volume_id == id);
            let users = users.map(|mount| {
                format!(
                    "; pod {} on this node gets only I/O errors: {}",
                    mount.pod_uid, mount.reason
                )
            });
            let users: String = users.collect();
            Status::not_found(format!("volume {volume} is not attached to this node{users}"))
        })
    }

    pub(super) async fn compare(
        &self,
        volume: VolumeId,
        accept_loss: bool,
        force: bool,
    ) -> Result<api::CompareReplicasResponse, Status> {
        let on_loss = match (accept_loss, force) {
            (false, _) => attach::OnLoss::Report,
            (true, false) => attach::OnLoss::Accept,
            (true, true) => attach::OnLoss::ForceAccept,
        };
        let result = attach::scrub(&self.0.attacher, volume, on_loss).await?;
        let state = self.0.node.meta.state();
        let lost = result.lost.iter().take(MAX_LOST_LISTED);
        Ok(api::CompareReplicasResponse {
            lost: lost.map(|run| convert::lost_blocks(&state, run)).collect(),
            loss_accepted: accept_loss,
            compared_bytes: result.bytes,
            different_blocks: result.different,
            replicas: result.replicas,
            repaired_blocks: result.repaired,
            unrepairable_blocks: result.unrepairable,
        })
    }

    pub(super) async fn this_node(&self) -> Result<api::GetNodeResponse, Status> {
        let node = &self.0.node;
        let state = node.meta.state();
        let raft = node.meta.raft_status();
        let statistics::Described { pools, orphans, latencies } =
            statistics::describe_all(&self.0.pools).await;
        let registered = state.nodes.get(&node.config.node).is_some_and(|record| {
            record.status == NodeStatus::Up && record.info() == self.0.pools.node_info()
        });
        let Attached { attachments, tasks } = self.describe_attachments(&latencies).await;
        let leader = raft.leader.unwrap_or_default();
        let stale_replicas = crate::pools::salvage::candidates(&self.0.pools).await;
        let unverified = statistics::unverified(&self.0.pools).await.into_iter();
        Ok(api::GetNodeResponse {
            unverified_bytes: unverified
                .map(|(volume, bytes)| (volume.to_string(), bytes))
                .collect(),
            orphans,
            stale_replicas,
            split_from: self.0.recovery.split_from(),
            duplicates: self.0.identities.duplicates(),
            node: node.config.node.0,
            name: node.config.name.clone(),
            cluster_id: node.config.cluster.to_string(),
            boot_id: node.process.boot.to_string(),
            tls: node.credentials.as_ref().and_then(tls::describe),
            leader: leader.0,
            suspended: raft.why_suspended().unwrap_or_default(),
            halted: raft.suspended == Some(metadata::Suspension::Halted),
            recent_panic: node
                .events
                .last_within(api::EventKind::PanicContained, PANIC_SHOWN_FOR)
                .unwrap_or_default(),
            leader_address: state
                .nodes
                .get(&leader)
                .map(|leader| leader.control_address.clone())
                .unwrap_or_default(),
            ready: raft.leader.is_some() && registered,
            pool_bytes: total(&pools, |pool| pool.bytes),
            pool_free_bytes: total(&pools, |pool| pool.free_bytes),
            pool_reserve_bytes: total(&pools, |pool| pool.reserve_bytes),
            pools,
            attachments,
            tasks,
            version: metadata::RELEASE.to_owned(),
            control_address: node.config.control_address.to_string(),
            data_address: node.config.data_address.to_string(),
            zone: node.config.zone.clone().unwrap_or_default(),
            frontend: match self.0.attacher.default_frontend() {
                Ok(selection) => selection.kind.name().to_owned(),
                Err(_) => String::new(),
            },
            frontend_reason: match self.0.attacher.default_frontend() {
                Ok(selection) => selection.reason.clone(),
                Err(error) => error.to_string(),
            },
            log_filesystem: self.0.pools.log_filesystem(),
            broken_paths: self.0.paths.broken.borrow().clone(),
            notices: node.events.notices(),
            dead_mounts: self.0.attacher.dead_mounts(),
            lost_devices: self.0.attacher.lost_devices().into_iter().collect(),
            links: self.0.paths.links.borrow().clone(),
            unix_ms: crate::clock::unix_ms(),
        })
    }

    async fn describe_attachments(&self, latencies: &BTreeMap<VolumeId, api::Latency>) -> Attached {
        let volumes = self.0.attacher.volumes();
        // Concurrent queries wake the data thread only once.
        let queries = volumes.iter().map(|&volume| async move {
            tokio::join!(
                attach::describe(&self.0.attacher, volume),
                self.0.data.engine_status(volume)
            )
        });
        let answers = futures::future::join_all(queries).await;
        let mut attached = Attached::default();
        for (volume, (attachment, status)) in volumes.into_iter().zip(answers) {
            if let Some(attachment) = attachment {
                let latency = latencies.get(&volume).copied();
                attached.attachments.push(api::Attachment { latency, ..attachment });
            }
            if let Some(status) = status {
                attached.tasks.extend(convert::tasks(volume, &status));
            }
        }
        attached
    }

    pub(super) async fn statistics(&self) -> Result<api::Statistics, Status> {
        let node = &self.0.node;
        let common = statistics::of(&self.0.pools)
            .await
            .map_err(|error| data_status("reading statistics", &error))?;
        let validities = node.credentials.as_ref().and_then(tls::validities);
        Ok(api::Statistics {
            certificate: validities.as_ref().map(|valid| valid.certificate),
            ca: validities.as_ref().map(|valid| valid.ca),
            name: node.config.name.clone(),
            process_instance: node.process.run.to_string(),
            log_filesystem: self.0.pools.log_filesystem(),
            broken_paths: self.0.paths.broken.borrow().clone(),
            ..common
        })
    }

    /// Stores the reported dead mounts, and logs an event for each new one.
    pub(super) fn set_dead_mounts(&self, dead: Vec<api::DeadMount>) -> Result<(), Status> {
        let volumes = dead.iter().map(|mount| validate::volume_id(&mount.volume_id));
        let volumes = volumes.collect::<Result<Vec<VolumeId>, Status>>()?;
        let before = self.0.attacher.set_dead_mounts(dead.clone());
        for (volume, mount) in volumes.into_iter().zip(&dead) {
            if !before.contains(mount) {
                let message =
                    format!("pod {} gets only I/O errors: {}", mount.pod_uid, mount.reason);
                self.0.node.events.local(EventKind::MountDead, Some(volume), None, &message);
            }
        }
        Ok(())
    }

    /// Streams the committed events after Raft index `after`, and all local events; see
    /// `WatchEventsRequest` for `last`.
    pub(super) fn watch(
        &self,
        after: u64,
        volume_id: String,
        last: u32,
    ) -> ReceiverStream<Result<api::Event, Status>> {
        let (events, stream) = mpsc::channel(WATCH_BUFFER);
        let wanted = move |event: &api::Event| {
            (event.index == 0 || event.index > after)
                && (volume_id.is_empty() || event.volume_id == volume_id)
        };
        let mut reader = match last {
            0 => self.0.node.events.reader(),
            last => self.0.node.events.tail(last as usize, &wanted),
        };
        let meta = self.0.node.meta.clone();
        runtime::spawn(async move {
            loop {
                let event = tokio::select! {
                    biased;
                    event = reader.next() => event,
                    () = events.closed() => return,
                };
                let Some(event) = event else { return };
                if !wanted(&event) {
                    continue;
                }
                let event = node_names::with_names(&meta.state(), event);
                if events.send(Ok(event)).await.is_err() {
                    return;
                }
            }
        });
        ReceiverStream::new(stream)
    }
}
