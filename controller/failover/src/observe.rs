//! The state that one round observed, and queries on it.

use client::api::{Attachment, DeadMount, GetClusterResponse, RaftRole, Volume, VolumeState};
use k8s::{Claims, NodeView, Phase, PodId, PodView, View, Volumes, can_serve, is_down, is_up};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The number of Raft voters in a large cluster.
const MAX_VOTERS: usize = 5;

/// The input of a decision.
///
/// The pods are taken from their cache **before** the cluster is read, so the state of a volume is always newer
/// than the state of its pod. A running pod whose volume has left its node therefore certainly has
/// a dead mount.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    /// Name of the node where this instance runs.
    pub here: String,
    /// Holdfast's namespace, if it is known.
    pub namespace: String,
    /// The cluster, read at the leader behind a read index. Its volumes are in `volumes`.
    pub cluster: GetClusterResponse,
    pub volumes: Volumes,
    /// The volumes that have changed or gone since the last decision; `None` if any may have.
    pub changed: Option<Vec<String>>,
    /// Kubernetes nodes by name.
    pub nodes: BTreeMap<String, NodeView>,
    /// Bound claims.
    pub claims: Arc<Claims>,
    /// Pods by node. A node is missing if its pods were not needed, or Kubernetes is unreachable.
    pub pods: BTreeMap<String, Vec<PodView>>,
    /// Attachments of the nodes that were polled and responded.
    pub attachments: BTreeMap<String, Vec<Attachment>>,
    /// Dead mounts on the same nodes.
    pub dead: BTreeMap<String, Vec<DeadMount>>,
}

impl From<Observed> for View {
    fn from(observed: Observed) -> Self {
        let Observed { cluster, volumes, nodes, claims, .. } = observed;
        Self { cluster, volumes, nodes, claims }
    }
}

impl Observed {
    /// Whether this instance runs on the Raft leader's node.
    pub fn is_on_leader_node(&self) -> bool {
        let cluster = &self.cluster;
        let leader = cluster.nodes.iter().find(|node| node.node == cluster.leader);
        leader.is_some_and(|node| node.name == self.here)
    }

    /// Returns (down nodes, nodes that are up or down) if several nodes are down and they are not a
    /// minority. They do not count if the voters were reduced to nodes that are up, as after
    /// `holdfast cluster recover`.
    pub fn too_many_down(&self) -> Option<(usize, usize)> {
        let mut voters =
            self.cluster.nodes.iter().filter(|node| node.raft_role() == RaftRole::Voter);
        if (1..MAX_VOTERS).contains(&voters.clone().count()) && voters.all(is_up) {
            return None;
        }
        let down = self.cluster.nodes.iter().filter(|node| is_down(node)).count();
        let all = self.cluster.nodes.iter().filter(|node| is_down(node) || is_up(node)).count();
        (down * 2 >= all && down > 1).then_some((down, all))
    }

    /// The names of the nodes that are down. This includes fenced nodes that the cluster has removed
    /// since, for example because another node has taken over their pool.
    pub fn down_nodes(&self) -> impl Iterator<Item = &String> {
        let members = &self.cluster.nodes;
        let fenced = self.nodes.iter().filter(|(_, view)| view.fenced).map(|(name, _)| name);
        let removed = fenced.filter(|name| members.iter().all(|node| node.name != **name));
        members.iter().filter(|node| is_down(node)).map(|node| &node.name).chain(removed)
    }

    pub fn volume(&self, id: &str) -> Option<&Volume> {
        self.volumes.get(id)
    }

    /// Whether the volume has a usable in-sync replica on a node that is known to be up.
    pub fn has_live_replica(&self, volume: &Volume) -> bool {
        let up = |id: u64| self.cluster.nodes.iter().any(|node| node.node == id && is_up(node));
        volume.replicas.iter().any(|replica| can_serve(replica) && up(replica.node))
    }

    /// Whether the server of a shared volume may still accept requests from node `name` (R35). The
    /// session of a removed node has lost its name, so it counts for all removed nodes.
    pub fn may_be_client(&self, volume: &Volume, name: &str) -> bool {
        let members = &self.cluster.nodes;
        volume.share_clients().iter().any(|client| {
            client.node_name == name
                || members.iter().all(|member| member.node != client.node && member.name != name)
        })
    }

    /// The pods of node `name`, with each virtual machine as one pod: its launcher, which also has
    /// the hot-plugged claims. All of its disks are then fenced, or none. An attachment pod is listed
    /// only when its launcher is gone, because nothing else links the launcher to those claims.
    pub fn workloads(&self, name: &str) -> Vec<PodView> {
        let pods = self.pods.get(name).map(Vec::as_slice).unwrap_or_default();
        let mut workloads: Vec<PodView> =
            pods.iter().filter(|pod| pod.launcher.is_none()).cloned().collect();
        for pod in pods {
            let Some(uid) = &pod.launcher else { continue };
            let launcher = workloads.iter_mut().find(|other| {
                other.id.uid == *uid && !other.force_deleted && other.phase != Phase::Ended
            });
            let Some(launcher) = launcher else {
                workloads.push(pod.clone());
                continue;
            };
            for claim in &pod.claims {
                if is_plugged_into(pod, &launcher.id) && !launcher.claims.contains(claim) {
                    launcher.claims.push(claim.clone());
                }
            }
        }
        workloads
    }

    /// Whether `mount` on node `name` belongs to `pod`, or is a disk that is hot-plugged into it.
    pub fn is_mount_of(&self, mount: &DeadMount, pod: &PodId, name: &str) -> bool {
        let mut pods = self.pods.get(name).into_iter().flatten();
        mount.pod_uid == pod.uid
            || pods.any(|other| other.id.uid == mount.pod_uid && is_plugged_into(other, pod))
    }

    /// If all I/O of `pod` on node `name` to `volume` fails permanently, the reason. The pod is
    /// then unaffected by what happens to the volume.
    pub fn dead_for(&self, pod: &PodId, volume: &str, name: &str) -> Option<&str> {
        let is_of_pod =
            |mount: &&DeadMount| mount.volume_id == volume && self.is_mount_of(mount, pod, name);
        self.dead.get(name)?.iter().find(is_of_pod).map(|mount| mount.reason.as_str())
    }

    /// The volumes with a stale attachment on node `name`: it has failed, or the volume is no
    /// longer attached there.
    pub fn stale_on<'a>(
        &'a self,
        name: &'a str,
        attachments: &'a [Attachment],
    ) -> impl Iterator<Item = &'a str> {
        let own = move |attachment: &Attachment| {
            let volume = self.volume(&attachment.volume_id);
            volume.is_some_and(|volume| volume.attached_node_name == name)
        };
        attachments
            .iter()
            .filter(move |attachment| attachment.failed || !own(attachment))
            .map(|attachment| attachment.volume_id.as_str())
    }
}

/// Whether `pod` is an attachment pod whose disks the virtual machine in `launcher` uses.
fn is_plugged_into(pod: &PodView, launcher: &PodId) -> bool {
    pod.launcher.as_ref() == Some(&launcher.uid) && pod.phase == Phase::Running && !pod.terminating
}

/// The session of node `name` with a shared volume, unless it is being fenced.
pub fn session_of(volume: &Volume, name: &str) -> Option<u64> {
    let mut clients = volume.share_clients().iter();
    clients.find(|client| client.node_name == name && !client.fencing).map(|client| client.session)
}

/// If node `name` is the target of a live migration and can still take the volume, its ID (R36).
pub fn migration_target(volume: &Volume, name: &str) -> Option<u64> {
    let migration = volume.migration.as_ref()?;
    if migration.switched || migration.target_name != name {
        return None;
    }
    Some(migration.target)
}

/// Whether the volume was fenced off a down node and has not been attached since.
pub fn is_fenced(volume: &Volume) -> bool {
    volume.state() == VolumeState::Fenced
}

/// Whether the volume is fenced but no surviving replica is sealed yet, so the down node might
/// still write (R7).
pub fn is_unsealed(volume: &Volume) -> bool {
    is_fenced(volume) && volume.fence_sealed_by.is_empty()
}
