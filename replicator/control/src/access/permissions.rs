//! Which role may make which call (docs/reference/permissions.md has the same table). A call that
//! is in no list is for administrators only. The checks of arguments are in `caller` and `peer`.

use credentials::Subject;
use types::NodeId;

/// Control calls that change nothing and reveal no log or configuration.
const READ_ONLY: &[&str] = &[
    "GetAttachment",
    "GetCapacity",
    "GetCluster",
    "GetGroupSnapshot",
    "GetNode",
    "GetSnapshot",
    "GetStatistics",
    "GetVolume",
    "ListSnapshots",
    "ListVolumes",
    "WatchEvents",
];
/// Additional calls for the CSI and backup controllers.
const CONTROLLER: &[&str] = &[
    "CreateGroupSnapshot",
    "CreateSnapshot",
    "CreateVolume",
    "DeleteGroupSnapshot",
    "DeleteSnapshot",
    "DeleteVolume",
    "ExpandVolume",
    "ListRanges",
    "ModifyVolume",
    "MoveReplica",
    "RecordAction",
    "RecordBackup",
    "RecordBinding",
    "ReportJobs",
    "ResizeDevice",
    "RevertVolume",
    "SetPoolMode",
];
/// Additional calls for the failover controller.
const FAILOVER: &[&str] =
    &["AbortMigration", "FenceShareClient", "FenceVolume", "RecordFailover", "RemoveNode"];
/// All calls of a backup's data mover.
const MOVER: &[&str] = &["DescribeSnapshot", "ListRanges", "ReadSnapshot"];
/// All calls of a restore's data mover.
const RESTORER: &[&str] = &["GetVolume", "RestoreVolume"];

/// Additional calls for the actions of the web UI.
const OPERATOR: &[&str] = &[
    "CreateSnapshot",
    "CreateVolume",
    "ExpandVolume",
    "MoveReplica",
    "RecordAction",
    "ResizeDevice",
    "RevertVolume",
    "SetPoolMode",
];
/// Additional calls for a member, besides the Peer service. It may add only itself.
const MEMBER: &[&str] = &["AddNode", "SyncCatalog"];
/// Additional calls for a node at its own daemon.
const OWN_DAEMON: &[&str] = &[
    "AttachShare",
    "AttachVolume",
    "ConfirmShare",
    "DetachVolume",
    "GetDiagnostics",
    "IsEmpty",
    "JoinShare",
    "LeaveShare",
    "LiftLimits",
    "Report",
    "ReportDeadMounts",
    "ResizeDevice",
    "SyncFilesystems",
    "WatchShares",
];
/// The calls with which a node that is not a member asks to become one.
const JOIN: &[&str] = &["AddNode", "Heartbeat", "Rejoin"];
/// Calls besides [`READ_ONLY`] that need no event: they reveal no data and change nothing, or are an event.
const NOT_AUDITED: &[&str] = &["IsEmpty", "ListRanges", "PlanSalvage", "RecordAction"];

/// One RPC of the control port.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Call<'p> {
    pub name: &'p str,
    is_peer: bool,
}

impl<'p> Call<'p> {
    /// Parses a path like `/holdfast.control.v1.Control/GetVolume`.
    pub fn at(path: &'p str) -> Self {
        let (service, name) = path.trim_start_matches('/').split_once('/').unwrap_or_default();
        Self { name, is_peer: service.ends_with(".Peer") }
    }

    /// Whether `subject` may make this call at node `here`. A node must also be a member.
    pub fn is_permitted(self, subject: Subject, here: NodeId) -> bool {
        if self.is_peer {
            return matches!(subject, Subject::Node(_));
        }
        let lists: &[&[&str]] = match subject {
            Subject::Administrator => return true,
            Subject::Node(node) if node == here => &[READ_ONLY, MEMBER, OWN_DAEMON],
            Subject::Node(_) => &[READ_ONLY, MEMBER],
            Subject::Operator => &[READ_ONLY, OPERATOR],
            Subject::Controller => &[READ_ONLY, CONTROLLER],
            Subject::Failover => &[READ_ONLY, FAILOVER],
            Subject::Observer | Subject::Web => &[READ_ONLY],
            Subject::Mover | Subject::GroupMover(_) => &[MOVER],
            Subject::Restorer(_) => &[RESTORER],
            Subject::Scraper => &[],
        };
        lists.iter().any(|list| list.contains(&self.name))
    }

    pub fn asks_to_join(self) -> bool {
        JOIN.contains(&self.name)
    }

    /// Any node may list the members, which is how it learns that it is not one of them.
    pub fn lists_members(self) -> bool {
        self.name == "GetCluster"
    }

    /// Whether a user's call is recorded as an event.
    pub fn is_audited(self) -> bool {
        !READ_ONLY.contains(&self.name) && !NOT_AUDITED.contains(&self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{GroupSnapshotId, VolumeId};

    /// Each cell of the table in docs/reference/permissions.md.
    #[test]
    fn each_role_may_make_only_its_calls() {
        let here = NodeId(1);
        let all = [
            Subject::Node(here),
            Subject::Node(NodeId(3)),
            Subject::Administrator,
            Subject::Operator,
            Subject::Controller,
            Subject::Failover,
            Subject::Observer,
            Subject::Web,
            Subject::Scraper,
            Subject::GroupMover(GroupSnapshotId::default()),
            Subject::Restorer(VolumeId::default()),
        ];
        // An x means allowed; the columns follow `all`.
        for (wanted, service, calls) in [
            ("xx---------", "Peer", "Raft Propose Heartbeat AwaitBarrier ClaimIdentity"),
            ("xx---------", "Peer", "TakeSnapshot FinishRevert RebuildOffline YieldVolume"),
            ("xxxxxxxx---", "Control", "GetCluster GetNode GetCapacity GetStatistics WatchEvents"),
            ("xxxxxxxx---", "Control", "ListVolumes GetAttachment GetSnapshot ListSnapshots"),
            ("xxxxxxxx---", "Snapshots", "GetGroupSnapshot"),
            ("xxxxxxxx--x", "Control", "GetVolume"),
            ("xxx--------", "Control", "AddNode"),
            ("--x--------", "Control", "FinalizeUpgrade"),
            ("xxx--------", "Salvage", "SyncCatalog"),
            ("x-x--------", "Control", "AttachVolume DetachVolume IsEmpty LiftLimits"),
            ("x-x--------", "Control", "ReportDeadMounts Report SyncFilesystems GetDiagnostics"),
            ("x-x--------", "Shares", "JoinShare LeaveShare WatchShares AttachShare ConfirmShare"),
            ("--x--x-----", "Shares", "FenceShareClient"),
            ("--x--x-----", "Migrations", "AbortMigration"),
            ("xx---------", "Peer", "HandOverVolume ForwardRead"),
            ("x-xxx------", "Control", "ResizeDevice"),
            ("--xxx------", "Control", "CreateVolume ExpandVolume RevertVolume CreateSnapshot"),
            ("--xxx------", "Control", "MoveReplica RecordAction"),
            ("--xxx------", "Pools", "SetPoolMode"),
            ("--x-x------", "Control", "DeleteVolume ModifyVolume DeleteSnapshot RecordBinding"),
            ("--x-x------", "Snapshots", "CreateGroupSnapshot DeleteGroupSnapshot"),
            ("--x-x------", "Transfer", "RecordBackup ReportJobs"),
            ("--x-x----x-", "Snapshots", "ListRanges"),
            ("--x------x-", "Transfer", "DescribeSnapshot ReadSnapshot"),
            ("--x-------x", "Transfer", "RestoreVolume"),
            ("--x--x-----", "Control", "FenceVolume RecordFailover RemoveNode"),
            ("--x--------", "Control", "ReplaceDisk ChangeKey CompareReplicas AnyFutureCall"),
            ("--x--------", "Control", "SetFailureTimeout"),
            ("--x--------", "Salvage", "PlanSalvage SalvageVolume AdoptOrphan DeleteOrphan"),
            ("--x--------", "Losses", "LocateLoss"),
            ("--x--------", "Recovery", "RecoverCluster"),
            ("--x--------", "Pools", "AddPool RemovePool"),
            ("--x--------", "Transfer", "ExportImage ImportImage"),
        ] {
            for call in calls.split(' ') {
                let path = format!("/holdfast.control.v1.{service}/{call}");
                let cell =
                    |subject| if Call::at(&path).is_permitted(subject, here) { 'x' } else { '-' };
                assert_eq!(String::from_iter(all.map(cell)), wanted, "{path}");
            }
        }
    }
}
