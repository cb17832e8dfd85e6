//! The faults that a soak test injects, and how each is undone.

use super::{bad_sectors, copy, full, rot};
use crate::cluster::Lab;
use crate::daemons::{CSI_CONTROLLER, CSI_NODE, FD_STORE, REPLICATOR};
use crate::disk::{Mode, Profile};
use crate::layout::{CONTROL_PORT, DATA_PORT, Layout};
use crate::net::{Cut, Filter, Link, Switch};
use crate::process::{EXIT_TIMEOUT, in_network_namespace};
use crate::wall_clock;
use anyhow::{Result, ensure};
use core::fmt;
use kit::read_errors::DELAYS;
use nix::sys::signal::Signal;
use std::time::Duration;

/// The delay before a killed daemon is restarted, as by a supervisor.
const RESTART_DELAY: Duration = Duration::from_millis(300);
/// The time from a power cut until the node's daemons start again.
const REBOOT: Duration = Duration::from_secs(1);
/// Seconds after which an unreachable replica is replaced in a soak test (R27).
pub(super) const REPLACE_AFTER_SECONDS: u64 = 20;
/// How long a node stays down so that its replica is replaced.
const ABSENCE: Duration = Duration::from_secs(REPLACE_AFTER_SECONDS + 6);
/// How long a network cut lasts: long enough to trigger a failover.
const CUT: Duration = Duration::from_secs(7);
/// How long a freeze lasts: long enough for all of its peers' timeouts to expire.
const FREEZE: Duration = Duration::from_secs(15);
/// How long a pool stays full once the database has noticed.
const FULL: Duration = Duration::from_secs(3);

const SLOW_LINK: Link = Link { mbit: Some(100), delay: Duration::from_millis(1) };
const DISTANT_LINK: Link = Link { mbit: None, delay: Duration::from_millis(30) };
const DRAGGING_DISK: Profile = Profile { latency: Duration::from_millis(700), ..Profile::INSTANT };
const LOSSY: Filter = Filter { loss_percent: 1.0, mtu: None };
const SMALL_MTU: Filter = Filter { loss_percent: 0.0, mtu: Some(1400) };

/// The node that a fault hits, relative to the pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Victim {
    /// The pod's node, with the engine, the kernel device and one replica.
    Pod,
    /// The node with the other replica.
    Replica,
    /// The node that is only a Raft voter.
    Voter,
    /// Any one node, in a workload in which all have the same roles.
    Any,
    /// All nodes.
    All,
}

/// What a fault does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// One program is killed with SIGKILL and restarted.
    Kill(&'static str),
    /// The replicator is stopped with SIGTERM and restarted, as in an upgrade.
    Upgrade,
    /// Every process on the node is killed, including the pod's.
    Crash,
    /// [`FaultKind::Crash`], lasting until the node's replica is due to be replaced.
    Absence,
    /// [`FaultKind::Crash`], and each unflushed block on the disk is lost, kept or torn.
    PowerCut,
    /// [`FaultKind::PowerCut`], and on one node a sector that was being written is unreadable.
    TornSector,
    /// A sector with data fails each read after this time, until it is written.
    BadSector(Duration),
    /// Every request to the pool's disk fails.
    DiskErrors,
    /// Requests to the pool's disk do not complete.
    DiskHangs,
    /// Each request to the pool's disk takes 700 ms.
    DiskDrags,
    /// The disk is as slow as a hard disk.
    SlowDisk,
    /// The node's link has 100 Mbit/s and 1 ms of delay.
    SlowLink,
    /// The node's link has 30 ms of delay.
    DistantLink,
    /// The node's link loses 1 % of its frames.
    LossyLink,
    /// The node's link silently drops large frames.
    MtuMismatch,
    /// The switch forwards nothing. The victim must be [`Victim::All`].
    Switch(Switch),
    /// The pool runs out of space.
    Full,
    /// Traffic is dropped.
    Cut(Cut),
    /// SIGSTOP of the replicator.
    Freeze,
    /// SIGSTOP of everything on the node.
    FreezeAll,
    /// Bytes of some data blocks change on the node's disks.
    Rot(Rot),
    /// The wall clock of the replicator is ahead, or behind if the number is negative. The lab must
    /// have [`crate::Plan::clocks`].
    Clock {
        /// The clock's error.
        hours: i64,
    },
    /// A copy of the node, taken a moment ago, runs beside it at another address.
    Copied,
}

/// What uses the blocks that rot. Other volumes and snapshots may share them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rot {
    /// The current contents of a volume.
    Volume,
    /// Blocks that a snapshot has, alone or shared with its volume.
    Snapshot,
}

/// When a fault is injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// Under load, while the cluster is healthy.
    Steady,
    /// While a replica is resyncing.
    Resync,
    /// While the volume is being attached.
    Attach,
    /// While a replica has a bad sector that nothing has read yet. It is on another node than the
    /// victim, unless all nodes are hit.
    BadSector,
}

/// The fault of one round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The node that is hit.
    pub victim: Victim,
    /// What happens to it.
    pub kind: FaultKind,
    /// The state of the volume at that time.
    pub when: When,
}

pub(super) const fn on(victim: Victim, kind: FaultKind) -> Fault {
    Fault { victim, kind, when: When::Steady }
}

const fn during(when: When, victim: Victim, kind: FaultKind) -> Fault {
    Fault { victim, kind, when }
}

/// The faults under PostgreSQL. A soak test cycles through them in shuffled order.
pub const FAULTS: &[Fault] = &[
    on(Victim::Pod, FaultKind::Kill(REPLICATOR)),
    on(Victim::Pod, FaultKind::Cut(Cut::All)),
    on(Victim::Replica, FaultKind::PowerCut),
    on(Victim::Pod, FaultKind::Cut(Cut::Port(DATA_PORT))),
    on(Victim::Replica, FaultKind::Freeze),
    on(Victim::All, FaultKind::PowerCut),
    on(Victim::Replica, FaultKind::DiskErrors),
    on(Victim::Pod, FaultKind::Freeze),
    during(When::Resync, Victim::Pod, FaultKind::Kill(REPLICATOR)),
    on(Victim::Pod, FaultKind::Cut(Cut::Port(CONTROL_PORT))),
    during(When::Attach, Victim::Pod, FaultKind::Kill(REPLICATOR)),
    on(Victim::Pod, FaultKind::Cut(Cut::Incoming)),
    // A short soak test uses only the faults above.
    on(Victim::Pod, FaultKind::PowerCut),
    on(Victim::Pod, FaultKind::DiskErrors),
    on(Victim::Replica, FaultKind::Absence),
    on(Victim::Pod, FaultKind::Crash),
    on(Victim::All, FaultKind::Crash),
    on(Victim::Replica, FaultKind::Kill(REPLICATOR)),
    on(Victim::Replica, FaultKind::Cut(Cut::All)),
    on(Victim::Replica, FaultKind::DiskHangs),
    on(Victim::Pod, FaultKind::DiskHangs),
    on(Victim::Voter, FaultKind::Kill(REPLICATOR)),
    on(Victim::Pod, FaultKind::Kill(CSI_NODE)),
    on(Victim::Voter, FaultKind::Kill(CSI_CONTROLLER)),
    on(Victim::Pod, FaultKind::Kill(FD_STORE)),
    on(Victim::Pod, FaultKind::Cut(Cut::Outgoing)),
    on(Victim::Replica, FaultKind::Crash),
    on(Victim::Pod, FaultKind::FreezeAll),
    on(Victim::Pod, FaultKind::Upgrade),
    on(Victim::Replica, FaultKind::Upgrade),
    on(Victim::All, FaultKind::Kill(REPLICATOR)),
    during(When::Resync, Victim::Replica, FaultKind::PowerCut),
    during(When::Attach, Victim::Replica, FaultKind::Kill(REPLICATOR)),
    on(Victim::Pod, FaultKind::Full),
    on(Victim::Replica, FaultKind::Full),
    on(Victim::All, FaultKind::Switch(Switch::Off)),
    on(Victim::All, FaultKind::Switch(Switch::Silent)),
    on(Victim::All, FaultKind::DiskHangs),
    on(Victim::All, FaultKind::SlowDisk),
    on(Victim::All, FaultKind::SlowLink),
    on(Victim::Replica, FaultKind::LossyLink),
    on(Victim::Replica, FaultKind::MtuMismatch),
    during(When::Resync, Victim::All, FaultKind::Switch(Switch::Off)),
    during(When::Resync, Victim::Replica, FaultKind::SlowLink),
    on(Victim::Pod, FaultKind::BadSector(DELAYS[0])),
    on(Victim::Replica, FaultKind::BadSector(DELAYS[1])),
    on(Victim::Pod, FaultKind::BadSector(DELAYS[2])),
    on(Victim::Pod, FaultKind::TornSector),
    on(Victim::Replica, FaultKind::TornSector),
    on(Victim::All, FaultKind::TornSector),
    during(When::BadSector, Victim::Replica, FaultKind::Absence),
    during(When::BadSector, Victim::Replica, FaultKind::PowerCut),
    during(When::BadSector, Victim::All, FaultKind::PowerCut),
];

/// Returns the `faults` whose names contain one of `only`, or all if that is empty, but none whose
/// name contains one of `without`.
///
/// # Errors
/// If a text is in no name. The message lists the names.
pub fn select<F: Copy + fmt::Display>(
    faults: &[F],
    only: &[&str],
    without: &[&str],
) -> Result<Vec<F>> {
    let names: Vec<String> = faults.iter().map(F::to_string).collect();
    for text in only.iter().chain(without) {
        ensure!(
            names.iter().any(|name| name.contains(text)),
            "no fault has {text:?} in its name; the faults are:\n  {}",
            names.join("\n  ")
        );
    }
    let mut selected = Vec::new();
    for (fault, name) in faults.iter().zip(&names) {
        let wanted = only.is_empty() || only.iter().any(|text| name.contains(text));
        if wanted && !without.iter().any(|text| name.contains(text)) {
            selected.push(*fault);
        }
    }
    Ok(selected)
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let victim = match self.victim {
            Victim::Pod => "the pod's node",
            Victim::Replica => "the other replica's node",
            Victim::Voter => "the third node",
            Victim::Any => "one node",
            Victim::All => "all nodes",
        };
        match self.when {
            When::Steady => {}
            When::Resync => write!(f, "during a resync: ")?,
            When::Attach => write!(f, "during an attach: ")?,
            When::BadSector => write!(f, "beside a bad sector: ")?,
        }
        match self.kind {
            FaultKind::Kill(program) => write!(f, "kill -9 of {program} on {victim}"),
            FaultKind::Upgrade => write!(f, "replicator upgraded on {victim}"),
            FaultKind::Crash => write!(f, "crash of {victim}"),
            FaultKind::Absence => write!(f, "long outage of {victim}"),
            FaultKind::PowerCut => write!(f, "power cut on {victim}"),
            FaultKind::TornSector => write!(f, "power cut with a torn sector on {victim}"),
            FaultKind::BadSector(delay) => {
                write!(f, "sector of {victim} fails after {} s", delay.as_secs())
            }
            FaultKind::DiskErrors => write!(f, "disk of {victim} fails"),
            FaultKind::DiskHangs => write!(f, "disk of {victim} hangs"),
            FaultKind::DiskDrags => write!(f, "disk of {victim} takes 700 ms for a request"),
            FaultKind::DistantLink => write!(f, "link of {victim} with 30 ms of delay"),
            FaultKind::SlowDisk => write!(f, "disk of {victim} as slow as a hard disk"),
            FaultKind::SlowLink => write!(f, "link of {victim} at 100 Mbit/s with 1 ms of delay"),
            FaultKind::LossyLink => write!(f, "link of {victim} loses 1 % of frames"),
            FaultKind::MtuMismatch => write!(f, "link of {victim} drops large frames"),
            FaultKind::Switch(Switch::Off) => write!(f, "switch off"),
            FaultKind::Switch(Switch::Silent) => write!(f, "switch silent, with carrier"),
            FaultKind::Switch(Switch::On) => write!(f, "switch on"),
            FaultKind::Full => write!(f, "pool of {victim} is full"),
            FaultKind::Cut(Cut::All) => write!(f, "{victim} cut off the network"),
            FaultKind::Cut(Cut::Incoming) => write!(f, "incoming traffic of {victim} dropped"),
            FaultKind::Cut(Cut::Outgoing) => write!(f, "outgoing traffic of {victim} dropped"),
            FaultKind::Cut(Cut::Port(DATA_PORT)) => write!(f, "storage links of {victim} cut"),
            FaultKind::Cut(Cut::Port(CONTROL_PORT)) => write!(f, "Raft links of {victim} cut"),
            FaultKind::Cut(Cut::Port(port)) => write!(f, "port {port} of {victim} cut"),
            FaultKind::Freeze => write!(f, "replicator frozen on {victim}"),
            FaultKind::FreezeAll => write!(f, "{victim} frozen"),
            FaultKind::Rot(Rot::Volume) => write!(f, "bit rot in a volume on {victim}"),
            FaultKind::Rot(Rot::Snapshot) => write!(f, "bit rot in a snapshot on {victim}"),
            FaultKind::Clock { hours } => write!(f, "clock of {victim} wrong by {hours:+} h"),
            FaultKind::Copied => write!(f, "{victim} copied and started twice"),
        }
    }
}

impl Fault {
    /// How long the fault lasts before [`Fault::undo`].
    #[must_use]
    pub fn lasts(&self) -> Duration {
        match self.kind {
            FaultKind::Kill(_) | FaultKind::Upgrade => RESTART_DELAY,
            // The database is down for all of this time.
            FaultKind::Full => FULL,
            // The database stalls for at least this time.
            FaultKind::Crash | FaultKind::PowerCut | FaultKind::TornSector
                if self.victim == Victim::All =>
            {
                REBOOT
            }
            FaultKind::Switch(_) | FaultKind::MtuMismatch => FREEZE,
            FaultKind::DiskDrags | FaultKind::DistantLink => FREEZE,
            FaultKind::SlowDisk | FaultKind::SlowLink | FaultKind::LossyLink => CUT,
            FaultKind::Clock { .. } | FaultKind::Copied => CUT,
            // The damage stays until Holdfast repairs it.
            FaultKind::Rot(_) | FaultKind::BadSector(_) => Duration::ZERO,
            // The node returns quickly, before any failover.
            _ if matches!(self.when, When::Resync | When::Attach) => REBOOT,
            FaultKind::Crash
            | FaultKind::PowerCut
            | FaultKind::TornSector
            | FaultKind::DiskErrors
            | FaultKind::Cut(_) => CUT,
            FaultKind::Freeze | FaultKind::FreezeAll | FaultKind::DiskHangs => FREEZE,
            FaultKind::Absence => ABSENCE,
        }
    }

    /// Whether the volume should stay available, after a failover at worst. That requires that only
    /// one node is hit and that there is space for writes.
    #[must_use]
    pub fn is_survivable(&self) -> bool {
        self.victim != Victim::All && self.kind != FaultKind::Full
    }

    /// Whether the database must keep running on its node, and see a pause at worst.
    #[must_use]
    pub fn is_pause(&self) -> bool {
        use FaultKind::{DiskHangs, LossyLink, MtuMismatch, SlowDisk, SlowLink, Switch};
        matches!(self.kind, Switch(_) | DiskHangs | SlowDisk | SlowLink | LossyLink | MtuMismatch)
    }

    /// Whether the fault leaves a sector unreadable.
    #[must_use]
    pub fn leaves_bad_sector(&self) -> bool {
        matches!(self.kind, FaultKind::BadSector(_) | FaultKind::TornSector)
            || self.when == When::BadSector
    }

    /// Whether the fault does nothing but damage the blocks that begin with its seed.
    pub(super) fn is_damage(&self) -> bool {
        matches!(self.kind, FaultKind::Rot(_) | FaultKind::BadSector(_))
    }

    /// Injects the fault on `nodes`. `seed` decides what survives on a disk after a power cut.
    /// Bit rot and bad sectors hit the blocks that begin with `seed`, in little-endian order.
    ///
    /// # Errors
    /// If the injection fails. A partial injection is not rolled back.
    pub async fn inject(&self, lab: &Lab, nodes: &[u64], seed: u64) -> Result<()> {
        if self.kind == FaultKind::PowerCut {
            // Crash all nodes first, so that none keeps running after another's disk has lost
            // power.
            nodes.iter().try_for_each(|node| lab.crash(*node))?;
        }
        for node in nodes {
            match self.kind {
                FaultKind::Kill(FD_STORE) => {
                    for process in lab.processes(*node, FD_STORE)? {
                        process.signal(Signal::SIGKILL)?;
                    }
                }
                // The controller runs on one node only.
                FaultKind::Kill(CSI_CONTROLLER) => {
                    let at = lab.controller_node;
                    lab.signal(at, CSI_CONTROLLER, Signal::SIGKILL, Some(EXIT_TIMEOUT))?;
                }
                FaultKind::Kill(daemon) => {
                    lab.signal(*node, daemon, Signal::SIGKILL, Some(EXIT_TIMEOUT))?;
                }
                FaultKind::Upgrade => {
                    lab.signal(*node, REPLICATOR, Signal::SIGTERM, Some(EXIT_TIMEOUT))?;
                }
                FaultKind::Crash | FaultKind::Absence => lab.crash(*node)?,
                FaultKind::PowerCut => {
                    lab.cut_power(*node, seed.wrapping_add(*node))?;
                }
                FaultKind::TornSector => return bad_sectors::cut_power(lab, nodes, seed),
                FaultKind::BadSector(delay) => bad_sectors::add(lab, *node, seed, delay)?,
                FaultKind::DiskErrors => lab.set_disk(*node, Mode::Errors)?,
                FaultKind::DiskHangs => lab.set_disk(*node, Mode::Hangs)?,
                FaultKind::SlowDisk => lab.set_disk_profile(*node, Profile::HARD_DISK)?,
                FaultKind::DiskDrags => lab.set_disk_profile(*node, DRAGGING_DISK)?,
                FaultKind::SlowLink => lab.set_link(*node, SLOW_LINK)?,
                FaultKind::DistantLink => lab.set_link(*node, DISTANT_LINK)?,
                FaultKind::LossyLink => lab.set_filter(*node, None, LOSSY)?,
                FaultKind::MtuMismatch => lab.set_filter(*node, None, SMALL_MTU)?,
                FaultKind::Switch(switch) => return lab.set_switch(switch),
                FaultKind::Full => full::fill(lab, *node).await?,
                FaultKind::Cut(cut) => lab.cut_some(*node, cut)?,
                FaultKind::Freeze => lab.signal(*node, REPLICATOR, Signal::SIGSTOP, None)?,
                FaultKind::FreezeAll => signal_all(lab, *node, Signal::SIGSTOP)?,
                FaultKind::Rot(_) => rot::damage(lab, *node, seed)?,
                FaultKind::Clock { hours } => wall_clock::set(&lab.layout, *node, hours * 3600)?,
                FaultKind::Copied => copy::start(lab, *node).await?,
            }
        }
        Ok(())
    }

    /// Undoes the fault on `nodes`, so that everything is running and connected again.
    ///
    /// # Errors
    /// If a step fails.
    pub async fn undo(&self, lab: &Lab, nodes: &[u64]) -> Result<()> {
        self.repair(lab, nodes).await?;
        (1..=lab.nodes).try_for_each(|node| lab.start(node))
    }

    /// Like [`Self::undo`], but it starts no daemon that has ended.
    ///
    /// # Errors
    /// If a step fails.
    pub async fn repair(&self, lab: &Lab, nodes: &[u64]) -> Result<()> {
        for node in nodes {
            match self.kind {
                FaultKind::Cut(_) => lab.heal(*node)?,
                FaultKind::Freeze => lab.signal(*node, REPLICATOR, Signal::SIGCONT, None)?,
                FaultKind::FreezeAll => signal_all(lab, *node, Signal::SIGCONT)?,
                FaultKind::SlowDisk | FaultKind::DiskDrags => {
                    lab.set_disk_profile(*node, Profile::INSTANT)?
                }
                FaultKind::SlowLink | FaultKind::DistantLink => {
                    lab.set_link(*node, Link::default())?
                }
                FaultKind::LossyLink | FaultKind::MtuMismatch => {
                    lab.set_filter(*node, None, Filter::default())?;
                }
                FaultKind::Switch(_) => lab.set_switch(Switch::On)?,
                FaultKind::Full => full::empty(lab, *node).await?,
                FaultKind::PowerCut
                | FaultKind::TornSector
                | FaultKind::DiskHangs
                | FaultKind::DiskErrors => lab.set_disk(*node, Mode::Healthy)?,
                FaultKind::Clock { .. } => wall_clock::set(&lab.layout, *node, 0)?,
                FaultKind::Copied => copy::remove(lab)?,
                FaultKind::Kill(_)
                | FaultKind::Upgrade
                | FaultKind::Crash
                | FaultKind::Absence
                | FaultKind::BadSector(_)
                | FaultKind::Rot(_) => {}
            }
        }
        Ok(())
    }
}

fn signal_all(lab: &Lab, node: u64, signal: Signal) -> Result<()> {
    for process in in_network_namespace(&Layout::namespace_path(&lab.layout.namespace(node)))? {
        process.signal(signal)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn faults_are_selected_and_left_out_by_name() {
        assert_eq!(select(FAULTS, &[], &[]).unwrap(), FAULTS);
        let selected = select(FAULTS, &["switch"], &["resync", "silent"]).unwrap();
        assert_eq!(selected, [on(Victim::All, FaultKind::Switch(Switch::Off))]);
        let error = select(FAULTS, &[], &["flood"]).unwrap_err().to_string();
        assert!(error.contains("flood") && error.contains("switch off"), "{error}");
    }
}
