//! The fault plan of a run. It is generated from the seed before the run starts, so that shrinking
//! can omit individual faults.

mod accident;

pub use accident::Accident;

use crate::clock::{MS, SEC, Time};
use crate::node::Death;
use crate::rng::Rng;
use types::ERA;

/// The kinds of fault. Nodes are given by index. A fault of a disk affects one disk of its node,
/// except that all of them stall together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Kind {
    /// The daemon is killed and starts again when the fault ends.
    Kill { node: usize },
    /// The host loses power and boots when the fault ends.
    Power { node: usize },
    /// All hosts lose power at once.
    PowerAll,
    /// The process dies after this many more outputs of its state machines.
    CrashAtOutput { node: usize, outputs: u32, death: Death },
    /// SIGTERM. If `outputs` is odd, the daemon crashes as with `CrashAtOutput`; otherwise its shutdown
    /// may last until the fault ends. `death` distinguishes an upgrade from a reboot.
    Restart { node: usize, outputs: u32, death: Death },
    /// The next write of the Raft log fails. With `kept`, the batch still reaches the disk.
    RaftDisk { node: usize, kept: bool },
    /// One direction between two nodes is cut.
    CutOneWay { from: usize, to: usize, what: Traffic },
    /// Both directions between two nodes are cut.
    Cut { a: usize, b: usize, what: Traffic },
    /// A node can only receive (`receives`), only send (`sends`), or do neither.
    Isolate { node: usize, receives: bool, sends: bool },
    /// A partition between the nodes whose bit is set in `side` and the others.
    Split { side: u32 },
    /// A slow link, both ways.
    Slow { a: usize, b: usize, by: Time },
    /// A lossy link, both ways, in per cent.
    Loss { a: usize, b: usize, percent: u64 },
    /// All data connections between two nodes break once.
    Break { a: usize, b: usize },
    /// The daemon is stopped for the time (SIGSTOP, a starved machine).
    Freeze { node: usize },
    /// Every operation of a disk takes up to that much longer.
    SlowDisk { node: usize, by: Time },
    /// A disk completes nothing. With `shared`, it also has the Raft log. `all` tells whether the
    /// other nodes have the same fault.
    DiskStall { node: usize, shared: bool, all: bool },
    /// All links have this rate, and all disks serve one operation at a time, each for `service`.
    Overload { mbit: u64, service: Time },
    /// Frames with volume data do not get through between two nodes.
    SmallMtu { a: usize, b: usize },
    /// The next write to the pool fails.
    WriteError { node: usize },
    /// The next sync of the pool fails.
    SyncError { node: usize },
    /// Every operation fails on the disk of `node`, or on all disks.
    DiskOutage { node: Option<usize> },
    /// The storage below the pool of `node`, or below all pools, is full.
    BackingFull { node: Option<usize>, copy_on_write: bool },
    /// Blocks in use become unreadable on one replica.
    ReadError { node: usize, pick: u64 },
    /// The daemon is killed, and restarts with one page of some mirrored metadata unreadable.
    MetaError { node: usize, pick: u64 },
    /// Bits of blocks in use flip on one replica.
    Rot { node: usize, pick: u64 },
    /// The daemon is killed and finds another disk: blank, or of another pool or cluster.
    Swap { node: usize, how: u64 },
    /// An image of the pool is taken. When the fault ends, the daemon is killed and restarts on
    /// that image.
    Image { node: usize },
    /// A disk becomes `more` bytes larger.
    Grow { node: usize, more: u64 },
    /// The host's clock runs at another rate.
    Drift { node: usize, ppm: i64 },
    /// A node's Raft messages and calls are dropped. Its data connections still work.
    Mute { node: usize },
    /// Like `Mute` for all nodes, so Raft cannot commit.
    MuteAll,
    /// Raft logs are lost or rolled back, or most nodes stay away.
    Accident(Accident),
}

/// An event that triggers a fault, so that hosts fail at critical points such as right after an
/// acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Trigger {
    /// A daemon has noticed that a disk has grown, and is about to expand its pool.
    Growing,
    /// A client's write was acknowledged.
    Acked,
    /// A client's flush was acknowledged.
    Flushed,
    /// An engine sends a clean `Close` to a replica.
    Closing,
    /// A volume was fenced from a node that is down.
    Fenced,
    /// An era is about to be closed.
    EraClosing,
    /// A replica joined the in-sync set.
    Joined,
    /// A volume's new epoch is active.
    Activated,
    /// A node became the Raft leader.
    Elected,
    /// An engine asks a replica for a snapshot.
    Snapshotting,
    /// An engine that is about to drop a replica pings another one.
    Probing,
}

impl Trigger {
    const ALL: [Self; 10] = [
        Self::Acked,
        Self::Flushed,
        Self::Closing,
        Self::Fenced,
        Self::EraClosing,
        Self::Joined,
        Self::Activated,
        Self::Elected,
        Self::Snapshotting,
        Self::Probing,
    ];
}

/// The node that a fault affects, by role. The role is resolved during the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The node that has the volume attached.
    AttachedNode,
    /// Another node with an in-sync replica of it.
    Member,
    /// A running node with an in-sync replica of it.
    Survivor,
    /// Raft's leader.
    Leader,
    /// The node whose engine sends the ping of [`Trigger::Probing`].
    Prober,
    /// The node that receives that ping.
    Probed,
}

impl Kind {
    /// Whether a node with this fault still replies in time.
    pub(crate) fn is_mild(self) -> bool {
        match self {
            Self::ReadError { .. } | Self::Rot { .. } => true,
            Self::SlowDisk { by, .. } => by <= 600 * MS,
            _ => false,
        }
    }

    /// Directs the fault at node `aim`, in a cluster of `nodes` nodes.
    pub(crate) fn aim(&mut self, aim: usize, nodes: usize) {
        match self {
            Self::Kill { node }
            | Self::Power { node }
            | Self::CrashAtOutput { node, .. }
            | Self::Restart { node, .. }
            | Self::RaftDisk { node, .. }
            | Self::Isolate { node, .. }
            | Self::Freeze { node }
            | Self::SlowDisk { node, .. }
            | Self::DiskStall { node, .. }
            | Self::WriteError { node }
            | Self::SyncError { node }
            | Self::ReadError { node, .. }
            | Self::MetaError { node, .. }
            | Self::Rot { node, .. }
            | Self::Swap { node, .. }
            | Self::Image { node }
            | Self::Grow { node, .. }
            | Self::Drift { node, .. }
            | Self::Mute { node } => *node = aim,
            Self::CutOneWay { from: a, to: b, .. }
            | Self::Cut { a, b, .. }
            | Self::Slow { a, b, .. }
            | Self::Loss { a, b, .. }
            | Self::Break { a, b }
            | Self::SmallMtu { a, b } => {
                *a = aim;
                if a == b {
                    *b = (aim + 1) % nodes;
                }
            }
            Self::DiskOutage { node } | Self::BackingFull { node, .. } => {
                *node = node.and(Some(aim))
            }
            Self::PowerAll
            | Self::Split { .. }
            | Self::MuteAll
            | Self::Overload { .. }
            | Self::Accident(_) => {}
        }
    }
}

/// Which traffic a cut stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Traffic {
    All,
    Data,
    Control,
}

/// One fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    /// When it begins.
    pub at: Time,
    /// How long it lasts.
    pub lasts: Time,
    pub kind: Kind,
    /// If set, overrides the first node in `kind`.
    pub target: Option<Target>,
    /// If set, the fault waits for this trigger from `at` on, and starts after this delay.
    pub when: Option<(Trigger, Time)>,
}

/// The focus of a run's faults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Theme {
    /// Network faults.
    Network,
    /// Process crashes and power losses.
    Power,
    /// Disk faults, freezes and clock drift.
    Disks,
    /// All kinds of fault.
    #[default]
    Mixture,
    /// A node is fenced without noticing, and continues its I/O (R7, R8).
    Takeover,
    /// Hosts die right after an acknowledgement or another trigger.
    CrashAfterAck,
    /// Repeated Raft elections.
    Elections,
    /// One replica loses power as an era ends, while Raft cannot commit. Then the other one loses
    /// power.
    LateEraClose,
    /// Extents are freed and reused on slow disks, and then power is lost (R23).
    ExtentReuse,
    /// Replicas are so slow that a snapshot times out, and the next one is requested meanwhile
    /// (R26).
    Snapshots,
    /// An engine is about to drop a replica while the remaining one is damaged, or while that one
    /// loses power and the engine freezes (R4).
    IsrShrink,
    /// Blocks go bad while their other replica is away, or just before all hosts lose power (R37).
    BadSectors,
    /// Only faults that must cause nothing but a pause (R4).
    Hiccups,
    /// Only single disks fail, for a long time, in nodes that have several.
    DeadDisks,
}

impl Theme {
    fn pick(rng: &mut Rng) -> Self {
        match rng.below(21) {
            0 => Self::Network,
            1 => Self::Power,
            2 => Self::Disks,
            3..5 => Self::Takeover,
            5..8 => Self::CrashAfterAck,
            8 => Self::Elections,
            9..11 => Self::LateEraClose,
            11 => Self::ExtentReuse,
            12..14 => Self::Snapshots,
            14..16 => Self::IsrShrink,
            16..19 => Self::BadSectors,
            _ => Self::Mixture,
        }
    }
}

/// The faults of one run.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    pub faults: Vec<Fault>,
    /// For each fault, whether shrinking has omitted it.
    pub without: Vec<bool>,
    pub theme: Theme,
    pub(crate) begun: Vec<bool>,
    /// The faults that are waiting for their trigger.
    pub(crate) armed: Vec<usize>,
    /// The sender and receiver of the last ping; see [`Trigger::Probing`].
    pub(crate) probing: Option<(usize, usize)>,
}

impl Plan {
    /// Faults for `nodes` nodes between `from` and `to`.
    #[must_use]
    pub fn random(nodes: usize, from: Time, to: Time, rng: &mut Rng) -> Self {
        let mut faults = Vec::new();
        let theme = Theme::pick(rng);
        let scripted =
            !matches!(theme, Theme::Network | Theme::Power | Theme::Disks | Theme::Mixture);
        // Scripted scenarios need fewer random faults around them.
        let quiet = if theme == Theme::LateEraClose {
            24
        } else if scripted {
            3
        } else {
            1
        };
        let mean = rng.between(2_200, 5_000) * MS * quiet;
        let mut at = from;
        while scripted && at < to {
            at += rng.between(3_000, 16_000) * MS;
            at += Self::scenario(nodes, at, theme, rng, &mut faults);
        }
        faults.retain(|fault| fault.at < to);
        at = from;
        loop {
            at += rng.below(2 * mean) + 1;
            if at >= to {
                break;
            }
            faults.push(Self::one(nodes, at, theme, rng));
            // Some faults come in pairs.
            if rng.chance(25) {
                let at = at + rng.below(1500 * MS);
                faults.push(Self::one(nodes, at, theme, rng));
            }
        }
        // Occasionally give a random fault a random trigger.
        for fault in faults.iter_mut().filter(|fault| fault.when.is_none()) {
            if !scripted && rng.one_in(20) {
                let trigger = rng.pick(&Trigger::ALL).unwrap_or(Trigger::Acked);
                fault.when = Some((trigger, rng.below(3) * rng.below(100 * MS)));
            }
        }
        faults.sort_by_key(|fault| fault.at);
        let count = faults.len();
        let without = vec![false; count];
        let begun = vec![false; count];
        Self { faults, without, theme, begun, armed: Vec::new(), probing: None }
    }

    /// Adds accidents until `to`. They replace the faults that exchange a pool, which a node can
    /// recognise only with the help of its log. The first is of each kind in turn as `turn` rises, so
    /// that a few runs have them all.
    pub fn add_accidents(&mut self, nodes: usize, to: Time, turn: u64, rng: &mut Rng) {
        self.faults.retain(|fault| !matches!(fault.kind, Kind::Swap { .. } | Kind::Image { .. }));
        let mut add = |at, lasts, kind, when| {
            self.faults.push(Fault { at, lasts, kind, target: None, when });
        };
        let mut at = rng.between(20, 40) * SEC;
        let mut first = Some(Accident::in_turn(turn, nodes, rng));
        while at < to {
            let accident = first.take().unwrap_or_else(|| Accident::random(nodes, rng));
            let mut lasts = rng.between(3, 35) * SEC;
            let mut when =
                rng.pick(&Trigger::ALL).filter(|_| rng.chance(30)).map(|trigger| (trigger, 0));
            match accident {
                Accident::LoseLog { .. } | Accident::LoseAllLogs => lasts = 0,
                Accident::LoseMajority { gone } if rng.chance(60) => {
                    // The survivors miss the last changes, and the others return behind a partition.
                    let split = Kind::Split { side: gone };
                    let ahead = rng.below(8 * SEC);
                    add(at - ahead, ahead, split, None);
                    add(at + lasts, rng.below(12 * SEC), split, None);
                    when = None;
                }
                Accident::RollBackAllLogs if rng.chance(70) => {
                    // The nodes start without their pools, and elect a leader from the old logs.
                    let outage = Kind::DiskOutage { node: None };
                    add(at + lasts - MS, rng.between(6, 20) * SEC, outage, None);
                    when = None;
                }
                _ => {}
            }
            add(at, lasts, Kind::Accident(accident), when);
            at += lasts + rng.below(25 * SEC);
        }
        self.faults.retain(|fault| fault.at < to);
        self.add(Vec::new());
    }

    /// Whether its main faults are survived only from cluster version 4 on (R32, R37).
    pub(crate) fn needs_newest_version(&self) -> bool {
        let rollback = Kind::Accident(Accident::RollBackAllLogs);
        self.theme == Theme::BadSectors || self.faults.iter().any(|fault| fault.kind == rollback)
    }

    /// Adds faults before the run starts.
    pub(crate) fn add(&mut self, faults: Vec<Fault>) {
        self.faults.extend(faults);
        self.faults.sort_by_key(|fault| fault.at);
        self.without = vec![false; self.faults.len()];
        self.begun = self.without.clone();
    }

    /// Adds a scripted group of faults that starts at `at`. Returns its duration.
    fn scenario(
        nodes: usize,
        at: Time,
        theme: Theme,
        rng: &mut Rng,
        faults: &mut Vec<Fault>,
    ) -> Time {
        let node = rng.below(nodes as u64) as usize;
        let other = (node + 1 + rng.below(nodes as u64 - 1) as usize) % nodes;
        let fault = |kind, lasts| Fault { at, lasts, kind, target: None, when: None };
        let death = if rng.chance(50) { Death::Kill } else { Death::Power };
        match theme {
            Theme::Takeover => {
                // Sometimes the fenced node has time to attach again while its successor is frozen.
                let again = rng.chance(50);
                let (least, most) = if again { (12_000, 20_000) } else { (5_000, 11_000) };
                let lasts = rng.between(least, most) * MS;
                let target = Some(Target::AttachedNode);
                if rng.chance(40) {
                    // The fenced node's writes are still in flight to the disk when the successor
                    // seals.
                    let slow = Kind::SlowDisk { node, by: rng.between(1_000, 8_000) * MS };
                    let slow = fault(slow, rng.between(200, 900) * MS);
                    let at = at + rng.between(2_000, 2_900) * MS;
                    faults.push(Fault { at, target: Some(Target::Member), ..slow });
                }
                faults.push(Fault { target, ..fault(Kind::Mute { node }, lasts) });
                let kind = match rng.below(4) {
                    0 => Kind::CutOneWay { from: node, to: other, what: Traffic::Data },
                    1 => Kind::Freeze { node },
                    2 => Kind::Isolate { node, receives: false, sends: true },
                    _ => Kind::Isolate { node, receives: false, sends: false },
                };
                let when = Some((Trigger::Fenced, rng.below(80) * MS));
                let cut = rng.between(500, if again { 2_000 } else { 5_000 }) * MS;
                faults.push(Fault { target, when, ..fault(kind, cut) });
                if rng.chance(50) {
                    // It misses that its sessions were closed, and opens new ones (R3).
                    for b in 0..nodes {
                        faults.push(Fault { target, when, ..fault(Kind::Break { a: b, b }, MS) });
                    }
                }
                if again {
                    let when = Some((Trigger::Activated, rng.below(1_500) * MS));
                    let freeze = fault(Kind::Freeze { node }, rng.between(3_000, 6_000) * MS);
                    faults.push(Fault { at: at + 2_500 * MS, target, when, ..freeze });
                }
                lasts
            }
            Theme::CrashAfterAck => {
                let trigger = match rng.below(16) {
                    0..6 => Trigger::Acked,
                    few => Trigger::ALL[few as usize % Trigger::ALL.len()],
                };
                let (kind, target) = match rng.below(8) {
                    0 if rng.chance(50) => (Kind::DiskOutage { node: None }, None),
                    0..3 => (Kind::PowerAll, None),
                    3 => (Kind::Power { node }, Some(Target::Member)),
                    4 => (Kind::Power { node }, Some(Target::AttachedNode)),
                    5 => (Kind::Kill { node }, Some(Target::Member)),
                    6 => (Kind::Kill { node }, Some(Target::AttachedNode)),
                    _ => {
                        let outputs = rng.below(12) as u32;
                        (Kind::CrashAtOutput { node, outputs, death }, Some(Target::Member))
                    }
                };
                let delay = match rng.below(4) {
                    0 => 0,
                    1 => rng.below(400) * 1_000,
                    2 => rng.below(5 * MS),
                    _ => rng.below(300 * MS),
                };
                let when = Some((trigger, delay));
                faults.push(Fault { target, when, ..fault(kind, rng.between(20, 2_500) * MS) });
                2 * SEC
            }
            Theme::Elections => {
                let target = Some(Target::Leader);
                let short = rng.between(20, 400) * MS;
                let long = rng.between(1_500, 6_000) * MS;
                let (kind, lasts) = match rng.below(6) {
                    0 => (Kind::Kill { node }, short),
                    1 => (Kind::Mute { node }, long),
                    2 => (Kind::Isolate { node, receives: false, sends: true }, long),
                    3 => (Kind::Isolate { node, receives: true, sends: false }, long),
                    4 => (Kind::Freeze { node }, long),
                    _ => {
                        (Kind::CrashAtOutput { node, outputs: rng.below(20) as u32, death }, short)
                    }
                };
                faults.push(Fault { target, ..fault(kind, lasts) });
                if rng.chance(60) {
                    let kind = Kind::Slow { a: node, b: other, by: rng.between(20, 400) * MS };
                    faults.push(fault(kind, long));
                }
                let kind = if rng.chance(50) { Kind::Kill { node } } else { Kind::Mute { node } };
                let when = Some((Trigger::Elected, rng.below(20) * MS));
                let lasts = if rng.chance(50) { short } else { long };
                faults.push(Fault { when, ..fault(kind, lasts) });
                long
            }
            Theme::Snapshots => {
                let by = rng.between(1_500, 6_000) * MS;
                let lasts = rng.between(1_000, 6_000) * MS;
                let target =
                    Some(if rng.chance(70) { Target::Member } else { Target::AttachedNode });
                let when = Some((Trigger::Snapshotting, 0));
                faults.push(Fault { target, when, ..fault(Kind::SlowDisk { node, by }, lasts) });
                lasts
            }
            Theme::BadSectors => bad_sector_scenario(at, rng, faults),
            Theme::IsrShrink => {
                // The dropped replica has all writes, and returns soon.
                let away = rng.between(2_200, 11_000) * MS;
                let (kind, target, away) = match rng.below(4) {
                    0..2 => (Kind::Freeze { node }, Target::AttachedNode, away),
                    2 => (Kind::Freeze { node }, Target::Member, away),
                    _ => (Kind::Break { a: node, b: other }, Target::AttachedNode, MS),
                };
                let mut undecided = 0;
                if rng.chance(40) {
                    undecided = rng.between(3_000, 8_000) * MS;
                    faults.push(Fault { at: at - 100 * MS, ..fault(Kind::MuteAll, undecided) });
                }
                faults.push(Fault { target: Some(target), ..fault(kind, away) });
                let when = |delay| Some((Trigger::Probing, delay));
                let late = if rng.chance(60) { 0 } else { rng.below(undecided + 500 * MS) };
                let dies = fault(Kind::Power { node }, rng.between(1_500, 8_000) * MS);
                faults.push(Fault { target: Some(Target::Probed), when: when(late), ..dies });
                let late = late + rng.below(600) * MS;
                let freeze = fault(Kind::Freeze { node }, rng.between(1_050, 2_500) * MS);
                faults.push(Fault { target: Some(Target::Prober), when: when(late), ..freeze });
                away + undecided + 2 * SEC
            }
            Theme::ExtentReuse => {
                let by = rng.between(20, 600) * MS;
                let lasts = rng.between(1_000, 4_000) * MS;
                let target =
                    Some(if rng.chance(70) { Target::Member } else { Target::AttachedNode });
                faults.push(Fault { target, ..fault(Kind::SlowDisk { node, by }, lasts) });
                let at = at + 300 * MS + rng.below(lasts);
                let away = rng.between(20, 2_500) * MS;
                // If only the daemon dies, the engine notices at once, while other replicas are
                // still executing the write.
                let kind = if rng.chance(70) { Kind::Power { node } } else { Kind::Kill { node } };
                faults.push(Fault { at, target, ..fault(kind, away) });
                lasts + 2 * SEC
            }
            _ => {
                // Just before an era ends, one replica loses power and its unflushed writes, while
                // Raft cannot remove it from the ISR. The other replica must not close the era
                // alone: it then loses power too, and stays down until the first one has been
                // chosen as the source.
                let mut after = |least, most, kind, target, lasts| {
                    let when = Some((Trigger::EraClosing, rng.between(least, most) * MS));
                    faults.push(Fault { at, lasts: lasts * MS, kind, target, when });
                };
                let member = Some(Target::Member);
                let attached = Some(Target::AttachedNode);
                after(27_500, 28_500, Kind::MuteAll, None, 5_000);
                after(28_600, 29_950, Kind::Power { node }, member, 6_000);
                after(30_150, 31_500, Kind::Power { node }, attached, 15_000);
                2 * ERA.as_nanos() as Time + 16 * SEC
            }
        }
    }

    fn one(nodes: usize, at: Time, theme: Theme, rng: &mut Rng) -> Fault {
        let node = rng.below(nodes as u64) as usize;
        let other = (node + 1 + rng.below(nodes as u64 - 1) as usize) % nodes;
        let what = match rng.below(4) {
            0 => Traffic::Data,
            1 => Traffic::Control,
            _ => Traffic::All,
        };
        let death = if rng.chance(50) { Death::Kill } else { Death::Power };
        let short = rng.between(20, 2_500) * MS;
        let long = rng.between(1_000, 14_000) * MS;
        let lasts = if rng.chance(60) { short } else { long };
        let dice = match theme {
            Theme::Network => rng.between(26, 62),
            Theme::Power => rng.between(0, 25),
            Theme::Disks => rng.between(63, 99),
            _ => rng.below(100),
        };
        let kind = match dice {
            0..8 => Kind::Kill { node },
            8..14 => Kind::Power { node },
            14 => Kind::PowerAll,
            15..20 => Kind::CrashAtOutput { node, outputs: rng.below(60) as u32, death },
            20..24 => Kind::Restart { node, outputs: rng.below(60) as u32, death },
            24..26 => Kind::RaftDisk { node, kept: rng.chance(50) },
            26 => Kind::SmallMtu { a: node, b: other },
            27..33 => Kind::CutOneWay { from: node, to: other, what },
            33..40 => Kind::Cut { a: node, b: other, what },
            40..48 => {
                let both = rng.below(3);
                Kind::Isolate { node, receives: both == 1, sends: both == 2 }
            }
            48..51 => Kind::Split { side: rng.below(1 << nodes) as u32 },
            51..55 => Kind::Slow { a: node, b: other, by: rng.between(1, 400) * MS },
            55..58 => Kind::Loss { a: node, b: other, percent: rng.between(2, 50) },
            58..63 => Kind::Break { a: node, b: other },
            63..70 => Kind::Freeze { node },
            70..72 => Kind::DiskOutage { node: rng.chance(60).then_some(node) },
            72..74 => Kind::BackingFull {
                node: rng.chance(50).then_some(node),
                copy_on_write: rng.chance(50),
            },
            74..76 => Kind::DiskStall { node, shared: rng.chance(50), all: false },
            76..80 => Kind::SlowDisk { node, by: rng.between(5, 1_500) * MS },
            80..83 => Kind::WriteError { node },
            83..85 => Kind::SyncError { node },
            85..88 => Kind::ReadError { node, pick: rng.bits() },
            88..90 => Kind::MetaError { node, pick: rng.bits() },
            90..95 => Kind::Rot { node, pick: rng.bits() },
            95 => Kind::Swap { node, how: rng.bits() },
            96 => Kind::Image { node },
            _ => Kind::Drift { node, ppm: rng.between(0, 40_000) as i64 - 20_000 },
        };
        // An image must be old enough for the volumes to have reached later epochs.
        let restored = matches!(kind, Kind::Image { .. });
        let lasts = if restored { rng.between(2_000, 40_000) * MS } else { lasts };
        Fault { at, lasts, kind, target: None, when: None }
    }

    /// When the last fault ends.
    #[must_use]
    pub fn end(&self) -> Time {
        self.faults.iter().map(|fault| fault.at + fault.lasts).max().unwrap_or(0)
    }
}

/// Adds a bad block and one ordinary event, from `at` on. Returns their duration.
fn bad_sector_scenario(at: Time, rng: &mut Rng, faults: &mut Vec<Fault>) -> Time {
    let pick = rng.bits();
    let unreadable = Kind::ReadError { node: 0, pick };
    let damage = if rng.chance(60) { unreadable } else { Kind::Rot { node: 0, pick } };
    let mut add = |delay, lasts, kind, target| {
        faults.push(Fault { at: at + delay, lasts, kind, target, when: None });
    };
    match rng.below(6) {
        // One replica has bad blocks, and the other leaves, often for long enough to be replaced.
        0..2 => {
            let away = rng.between(12, 30) * SEC;
            add(0, away, unreadable, Some(Target::AttachedNode));
            add(MS, away, Kind::Power { node: 0 }, Some(Target::Member));
            away
        }
        // The blocks go bad while the other replica is away.
        2 => {
            let away = rng.between(8, 30) * SEC;
            add(0, away, Kind::Power { node: 0 }, Some(Target::Member));
            add(rng.below(4 * SEC), away, damage, Some(Target::Survivor));
            away
        }
        // The power cut takes the checksums of the bad blocks.
        3..5 => {
            add(0, 5 * SEC, unreadable, Some(Target::Survivor));
            add(MS, rng.between(20, 2_500) * MS, Kind::PowerAll, None);
            5 * SEC
        }
        // The blocks stay unnoticed until the operator moves or removes a replica.
        _ => {
            add(0, SEC, unreadable, Some(Target::Member));
            SEC
        }
    }
}
