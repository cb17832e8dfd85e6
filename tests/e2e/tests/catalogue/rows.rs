//! What `holdfast status` must say about each fault of the soak tests. `NODE` stands for the node that it hits.

use lab::daemons::{CSI_CONTROLLER, CSI_NODE, FD_STORE};
use lab::layout::DATA_PORT;
use lab::net::{Cut, Switch};
use lab::soak::FaultKind;

/// The diagnosis that a fault must get.
#[derive(Clone, Copy, Debug)]
pub enum Expected {
    /// The first finding. `advice` is the step that repairs this fault.
    Cause { condition: &'static str, evidence: &'static str, advice: &'static str },
    /// The hardware is modest, but works.
    Healthy,
    /// The damage is repaired by whatever reads it, which leaves no finding.
    Repaired,
    /// It shows only in the status of a pod. health/src/diagnosis/tests.rs has those rows.
    OnlyOnKubernetes,
}

const fn cause(condition: &'static str, evidence: &'static str, advice: &'static str) -> Expected {
    Expected::Cause { condition, evidence, advice }
}

/// The match is exhaustive, so a new fault does not compile without a row.
pub fn expected(fault: FaultKind) -> Expected {
    match fault {
        FaultKind::Kill(CSI_NODE | CSI_CONTROLLER | FD_STORE) => Expected::OnlyOnKubernetes,
        FaultKind::Kill(_)
        | FaultKind::Upgrade
        | FaultKind::Crash
        | FaultKind::Absence
        | FaultKind::PowerCut
        | FaultKind::TornSector
        | FaultKind::Freeze
        | FaultKind::FreezeAll => cause("NodeDown", "NODE", "Start NODE or its replicator"),
        FaultKind::Cut(Cut::Port(DATA_PORT)) => cause("DataPathBroken", "NODE", "allow TCP"),
        FaultKind::Cut(_) => cause("NodePartitioned", "NODE", "Repair the network"),
        FaultKind::Switch(Switch::Off | Switch::Silent) => {
            cause("NoLeader", "3 of 3 voters respond", "Repair the network")
        }
        FaultKind::MtuMismatch => cause("MtuMismatch", "NODE", "Set the same MTU"),
        FaultKind::LossyLink => cause("LinkLossy", "to NODE loses", "switch ports of NODE"),
        FaultKind::DistantLink => cause("LinkSlow", "to NODE takes", "route to NODE"),
        FaultKind::DiskErrors => cause("PoolFailed", "NODE", "reconnect the disk"),
        FaultKind::DiskHangs => cause("DiskStalled", "NODE has not answered", "check the disk"),
        FaultKind::DiskDrags => cause("DiskSlow", "NODE takes", "Check the disk of NODE"),
        FaultKind::Full => cause("PoolFull", "NODE", "delete volumes"),
        FaultKind::Clock { .. } => cause("ClockWrong", "NODE is", "Set the clock of NODE"),
        FaultKind::Copied => cause("NodeDuplicated", "NODE", "Stop the refused replicator"),
        FaultKind::SlowDisk | FaultKind::SlowLink | FaultKind::Switch(Switch::On) => {
            Expected::Healthy
        }
        FaultKind::BadSector(_) | FaultKind::Rot(_) => Expected::Repaired,
    }
}

/// Whether an administrator who follows `printed` advice repairs `fault` on `node`. Beside another
/// fault, it may be the advice of a more general condition.
pub fn is_repaired_by(fault: FaultKind, node: &str, printed: &str) -> bool {
    let Expected::Cause { condition, advice, .. } = expected(fault) else { return false };
    let general: &[&str] = match (condition, fault) {
        ("NodeDown", _) => &["Bring back the missing voters"],
        (_, FaultKind::Cut(_) | FaultKind::Switch(_)) => {
            &["epair the network", "repair its network"]
        }
        _ => &[],
    };
    general.iter().chain([&advice]).any(|step| printed.contains(&step.replace("NODE", node)))
}
