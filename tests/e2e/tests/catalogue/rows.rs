//! What `holdfast status` must say about each fault of the soak tests, if it hits n2.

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
        | FaultKind::FreezeAll => cause("NodeDown", "n2", "Start n2 or its replicator"),
        FaultKind::Cut(Cut::Port(DATA_PORT)) => cause("DataPathBroken", "n2", "allow TCP"),
        FaultKind::Cut(_) => cause("NodePartitioned", "n2", "Repair the network"),
        FaultKind::Switch(Switch::Off | Switch::Silent) => {
            cause("NoLeader", "3 of 3 voters respond", "Repair the network")
        }
        FaultKind::MtuMismatch => cause("MtuMismatch", "n2", "Set the same MTU"),
        FaultKind::LossyLink => cause("LinkLossy", "to n2 loses", "switch ports of n2"),
        FaultKind::DistantLink => cause("LinkSlow", "to n2 takes", "route to n2"),
        FaultKind::DiskErrors => cause("PoolFailed", "n2", "reconnect the disk"),
        FaultKind::DiskHangs => cause("DiskStalled", "n2 has not answered", "check the disk"),
        FaultKind::DiskDrags => cause("DiskSlow", "n2 takes", "Check the disk of n2"),
        FaultKind::Full => cause("PoolFull", "n2", "delete volumes"),
        FaultKind::Clock { .. } => cause("ClockWrong", "n2 is", "Set the clock of n2"),
        FaultKind::Copied => cause("NodeDuplicated", "n2", "Stop the refused replicator"),
        FaultKind::SlowDisk | FaultKind::SlowLink | FaultKind::Switch(Switch::On) => {
            Expected::Healthy
        }
        FaultKind::BadSector(_) | FaultKind::Rot(_) => Expected::Repaired,
    }
}

/// Whether an administrator who follows `printed` advice repairs `fault`. Beside another fault, it may be
/// the advice of a more general condition.
pub fn is_repaired_by(fault: FaultKind, printed: &str) -> bool {
    let Expected::Cause { condition, advice, .. } = expected(fault) else { return false };
    let general: &[&str] = match (condition, fault) {
        ("NodeDown", _) => &["Bring back the missing voters"],
        (_, FaultKind::Cut(_) | FaultKind::Switch(_)) => {
            &["epair the network", "repair its network"]
        }
        _ => &[],
    };
    general.iter().chain([&advice]).any(|step| printed.contains(step))
}
