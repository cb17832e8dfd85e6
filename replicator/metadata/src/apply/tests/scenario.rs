//! A small language for the test tables. A cluster with voters 1, 2 and 3 has a 1 GiB volume with
//! replica a on node 1 and replica b on node 2. A row is a list of steps, separated by `;`:
//!
//! ```text
//! down N | up N | register N | remove N
//! create NAME [KEY=VALUE ...] | ready R | failed R | add R | remove-replica R
//! delete | deleted R | expand MIB | resized R MIB
//! begin N [internal] | activate RR | detach clean|dirty | fence | sealed R | shrink RR | grow R
//! snap S [as=NAME] [hidden] | taken S RR | abort S | unsnap S | dropped S R | populated
//! revert S UNDO LAST_WRITTEN | reverted S
//! join N SESSION | leave N SESSION | fence-client SESSION | confirm [SESSION ...]
//! allow | migrate N | end-migration N TARGET | abort-migration N
//! pool-size N GIB | second-pool N | mode N MODE | remove-pool N | replace-disk N | abandon N
//! rolled-back R | restored R | pause R | resume R | salvage R | finalize VERSION
//! ```
//! `@E`, `vV`, `+N`, `~N` and `iI` override the current epoch, ISR version, count of added
//! replicas, count of modifications and engine instance. `#ID` selects another volume. Every step
//! but the last must succeed.

use crate::*;
use std::collections::BTreeMap;
use types::{
    BootId, EngineInstance, Epoch, InSync, Incarnation, IsrVersion, NodeId, PoolId, ReplicaId,
    SnapshotId, VolumeId,
};
use uuid::Uuid;

pub(super) const VOLUME: VolumeId = VolumeId(Uuid::from_u128(0xF00));

pub(super) const GIB: u64 = 1 << 30;

/// The first pool of `node`.
pub(super) fn location(node: u64) -> Location {
    Location { node: NodeId(node), pool: info(node).pools[0].id }
}

/// The pool that `second-pool` and `replace-disk` give to `node`.
pub(super) fn second_location(node: u64) -> Location {
    Location { node: NodeId(node), pool: location(node + 10).pool }
}

/// The letters that name these replicas.
pub(super) fn letters<'a>(replicas: impl IntoIterator<Item = &'a ReplicaId>) -> String {
    replicas.into_iter().map(|id| char::from(u8::try_from(id.0.as_u128()).unwrap())).collect()
}

pub(super) fn replica(name: char) -> ReplicaId {
    ReplicaId(Uuid::from_u128(u128::from(u32::from(name))))
}

pub(super) fn snapshot(name: &str) -> SnapshotId {
    SnapshotId(Uuid::from_u128(u128::from(u32::from(name.chars().next().unwrap())) << 16))
}

fn replicas(names: &str) -> Vec<ReplicaId> {
    names.chars().filter(|c| *c != '-').map(replica).collect()
}

/// Replica a is on node 1, b on node 2, and so on. So are A and B, for a clone.
pub(super) fn new_replica(name: char) -> NewReplica {
    let node = u64::from(name.to_ascii_lowercase()) - u64::from('a') + 1;
    NewReplica {
        replica: replica(name),
        incarnation: Incarnation(Uuid::from_u128(u128::from(u32::from(name)) << 8)),
        node: NodeId(node),
        pool: PoolId(Uuid::from_u128(node.into())),
        seed: None,
    }
}

pub(super) fn info(node: u64) -> NodeInfo {
    NodeInfo {
        node: NodeId(node),
        name: format!("node{node}"),
        control_address: format!("10.0.0.{node}:7420"),
        data_address: format!("10.0.0.{node}:7421"),
        pools: vec![PoolInfo {
            boot: BootId(Uuid::from_u128(7)),
            ..PoolInfo::new(PoolId(Uuid::from_u128(u128::from(node))), String::new(), 10 << 30)
        }],
        zone: None,
        process: EngineInstance(Uuid::from_u128(8)),
        build: crate::Build::current(),
    }
}

pub(super) struct Scenario {
    pub state: State,
    pub events: Vec<EventKind>,
}

/// Summarises an outcome for comparison with a table row.
pub(super) fn word(outcome: &Outcome) -> String {
    match outcome {
        Ok(Done::Ok) => "Ok".into(),
        Ok(Done::Volume { existing: true, .. } | Done::Snapshot { existing: true, .. }) => {
            "Existing".into()
        }
        Ok(Done::Volume { existing: false, .. }) => "Created".into(),
        Ok(Done::Snapshot { existing: false, .. }) => "Begun".into(),
        Ok(Done::Deleting { remaining }) => format!("Deleting {remaining}"),
        Ok(Done::Epoch { epoch, clean }) => {
            format!("Epoch {epoch} {}", if *clean { "clean" } else { "dirty" })
        }
        Ok(Done::Isr { isr_version, .. }) => format!("Isr v{}", isr_version.0),
        Ok(Done::NotGrown { isr_version, .. }) => format!("NotGrown v{}", isr_version.0),
        Ok(Done::Size { committed, target }) => {
            format!("Size {}/{}", committed >> 20, target >> 20)
        }
        Err(Refused::Conflict { field, .. }) => format!("Conflict {field}"),
        Err(Refused::Invalid { field, .. }) => format!("Invalid {field}"),
        Err(refused) => {
            let text = format!("{refused:?}");
            text.split([' ', '{']).next().unwrap().to_owned()
        }
    }
}

impl Scenario {
    /// A cluster without volumes.
    pub(super) fn nodes() -> Self {
        let mut state = State::default();
        state.membership.voters = (1..=3).map(NodeId).collect();
        let mut scenario = Self { state, events: Vec::new() };
        for node in 1..=3 {
            scenario.must(&format!("register {node}"));
        }
        scenario
    }

    /// A cluster with the default volume.
    pub(super) fn new() -> Self {
        let mut scenario = Self::nodes();
        for step in ["create data", "ready a", "ready b"] {
            scenario.must(step);
        }
        scenario.events.clear();
        scenario
    }

    /// A cluster with the default volume, after `steps`.
    pub(super) fn after(steps: &str) -> Self {
        Self::new().then(steps)
    }

    /// The default volume is attached to node 1 at epoch 1, with ISR version 2.
    pub(super) fn attached() -> Self {
        Self::after("begin 1; activate ab")
    }

    /// Runs `steps`, which must succeed, and forgets all events so far.
    pub(super) fn then(mut self, steps: &str) -> Self {
        for step in steps.split_terminator(';') {
            self.must(step.trim());
        }
        self.events.clear();
        self
    }

    /// Applies `command`, and summarises its outcome.
    pub(super) fn answer(&mut self, command: &Command) -> String {
        word(&self.apply(command))
    }

    /// Changes the default volume without a command, as a forced recovery does.
    pub(super) fn edit_volume(&mut self, edit: impl FnOnce(&mut Volume)) {
        let mut record = self.volume().clone();
        edit(&mut record);
        self.state.volumes.insert(VOLUME, record);
    }

    pub(super) fn replica(&self, name: char) -> &Replica {
        &self.volume().replicas[&replica(name)]
    }

    /// What the pool of a replica reports if it agrees with the record and has no snapshots.
    pub(super) fn found(&self, name: char) -> FoundReplica {
        let Replica { replica, sealed, size, .. } = *self.replica(name);
        FoundReplica { replica, sealed, size, snapshots: Vec::new(), partly_resynced: false }
    }

    pub(super) fn isr(&self) -> String {
        letters(&self.volume().isr)
    }

    /// The replicas of the default volume that have a record.
    pub(super) fn recorded(&self) -> String {
        letters(self.volume().replicas.keys())
    }

    pub(super) fn last_message(&self) -> &str {
        &self.state.events.values().next_back().unwrap().message
    }

    pub(super) fn must(&mut self, step: &str) {
        let outcome = self.step(step);
        assert!(outcome.is_ok(), "{step:?} was refused: {outcome:?}");
    }

    pub(super) fn volume(&self) -> &Volume {
        &self.state.volumes[&VOLUME]
    }

    pub(super) fn apply(&mut self, command: &Command) -> Outcome {
        // Commands must survive the encoding of the log.
        let command: Command = decode(&encode(command).unwrap()).unwrap();
        let before = self.state.clone();
        let applied = self.state.apply(before.applied + 1, 1, 0, &command);
        if applied.outcome.is_err() {
            let moved = State { applied: self.state.applied, applied_term: 1, ..before };
            assert_eq!(self.state, moved, "a refused command changed something");
        } else {
            self.check_changed(&before, &applied);
        }
        self.check_invariants();
        self.events.extend(applied.events.iter().map(|event| event.kind));
        applied.outcome
    }

    fn check_invariants(&self) {
        assert!(self.state.volumes.is_consistent() && self.state.snapshots.is_consistent());
        for volume in self.state.volumes.values() {
            let live = volume.lifecycle != Lifecycle::Deleting;
            assert!(!live || !volume.isr.is_empty(), "R4: the ISR is never empty");
            assert!(volume.isr.iter().all(|id| volume.replicas.contains_key(id)));
            let snapshots_only = volume.lifecycle == Lifecycle::SnapshotsOnly;
            let ready = |s: &&Snapshot| s.state == SnapshotState::Ready;
            let mut kept = self.state.snapshots_of(volume.volume).filter(ready).peekable();
            assert!(
                !snapshots_only || kept.peek().is_some(),
                "a deleted volume outlived its snapshots"
            );
            for snapshot in kept {
                assert!(
                    volume.isr.is_subset(&snapshot.replicas),
                    "every ISR member has every snapshot"
                );
            }
            assert!(volume.share.server.is_none_or(|server| volume.user() == Some(server.node)));
            let is_unsealed =
                matches!(volume.attachment, crate::Attachment::Fenced { sealed: None, .. });
            assert!(volume.attachment.attached_node().is_some() || is_unsealed || !volume.internal);
        }
        for snapshot in self.state.snapshots.values() {
            let volume = self.state.volumes.get(&snapshot.volume).expect("its volume's record");
            let taking = snapshot.state == SnapshotState::Creating;
            assert_eq!(snapshot.replicas.is_empty(), taking, "{snapshot:?}");
            assert!(snapshot.replicas.iter().all(|id| volume.replicas.contains_key(id)));
            assert!(!taking || volume.lifecycle == Lifecycle::Live, "{snapshot:?}");
        }
        for volume in self.state.volumes.values() {
            let unpopulated =
                matches!(volume.lifecycle, Lifecycle::Creating | Lifecycle::Populating);
            let Some(source) = volume.source.filter(|_| unpopulated) else { continue };
            // The source may be lost with its last replica, but is never deleted.
            let source = source.snapshot().and_then(|id| self.state.snapshots.get(&id));
            assert!(source.is_none_or(|source| source.state == SnapshotState::Ready));
        }
    }

    /// Checks that `changed` is complete, because persistence relies on it.
    fn check_changed(&self, before: &State, applied: &Applied) {
        let differs = |changed: &Changed| match changed {
            Changed::Node(id) => before.nodes.get(id) != self.state.nodes.get(id),
            Changed::Volume(id) => before.volumes.get(id) != self.state.volumes.get(id),
            Changed::Key(id) => before.keys.get(id) != self.state.keys.get(id),
            Changed::Snapshot(id) => before.snapshots.get(id) != self.state.snapshots.get(id),
            Changed::Event(id) => before.events.get(id) != self.state.events.get(id),
        };
        let all = |state: &State| -> Vec<Changed> {
            let nodes = state.nodes.keys().map(|id| Changed::Node(*id));
            let volumes = state.volumes.keys().map(|id| Changed::Volume(*id));
            let snapshots = state.snapshots.keys().map(|id| Changed::Snapshot(*id));
            let events = state.events.keys().map(|id| Changed::Event(*id));
            let keys = state.keys.keys().map(|id| Changed::Key(*id));
            nodes.chain(volumes).chain(keys).chain(snapshots).chain(events).collect()
        };
        for changed in all(before).iter().chain(&all(&self.state)) {
            assert!(
                !differs(changed) || applied.changed.contains(changed),
                "{changed:?} is missing"
            );
        }
    }

    pub(super) fn step(&mut self, step: &str) -> Outcome {
        let command = self.parse(step);
        self.apply(&command)
    }

    pub(super) fn parse(&self, step: &str) -> Command {
        let other = step.split_whitespace().find_map(|word| word.strip_prefix('#'));
        let volume =
            other.map_or(VOLUME, |id| VolumeId(Uuid::from_u128(id.parse::<u128>().unwrap())));
        let known = self.state.volumes.get(&volume);
        let mut epoch = known.map_or(Epoch(0), |v| v.epoch);
        let mut isr_version = known.map_or(IsrVersion(0), |v| v.isr_version);
        let mut added = known.map_or(0, |v| v.added);
        let mut modified = known.map_or(0, |v| v.modified);
        let mut instance = known.and_then(|v| v.attachment.instance());
        let mut words = Vec::new();
        for text in step.split_whitespace() {
            let rest = || text[1..].parse::<u64>();
            match text.as_bytes()[0] {
                b'#' => {}
                b'+' => added = rest().unwrap(),
                b'~' => modified = rest().unwrap(),
                b'@' => epoch = Epoch(rest().unwrap()),
                b'v' if rest().is_ok() => isr_version = IsrVersion(rest().unwrap()),
                b'i' if rest().is_ok() => {
                    instance = Some(EngineInstance(Uuid::from_u128(rest().unwrap().into())));
                }
                _ => words.push(text),
            }
        }
        let argument = |at: usize| words.get(at).copied().unwrap_or_default();
        let node = || NodeId(argument(1).parse().unwrap());
        let replica = || replica(argument(1).chars().next().unwrap());
        let size = |at: usize| argument(at).parse::<u64>().unwrap() << 20;
        let session = |at: usize| Session(argument(at).parse().unwrap());
        let engine_of = |at: usize| EngineInstance(Uuid::from_u128(argument(at).parse().unwrap()));
        let engine = instance.unwrap_or_default();
        // Use the node's current boot id unless the step gives another.
        let in_sync = |replica: ReplicaId| {
            let node = known.and_then(|v| v.replicas.get(&replica)).map(|r| r.node);
            let registered =
                node.and_then(|node| self.state.nodes.get(&node)).map(|n| n.pools[0].boot);
            let given = words.iter().find_map(|word| word.strip_prefix("boot="));
            let given = given.map(|boot| BootId(Uuid::from_u128(boot.parse().unwrap())));
            InSync { replica, boot: given.or(registered).unwrap_or_default() }
        };
        match words[0] {
            "down" => Command::NodeDown { node: node() },
            "up" => {
                let NodeInfo { node, process, .. } = info(node().0);
                Command::NodeUp { node, process }
            }
            "register" => Command::RegisterNode(info(node().0)),
            "reboot" => {
                let mut info = info(node().0);
                info.pools[0].boot = BootId(Uuid::from_u128(8));
                Command::RegisterNode(info)
            }
            "remove" => Command::RemoveNode { node: node() },
            "abandon" => Command::AbandonReplicas { node: node() },
            "replace-disk" => Command::ReplacePool {
                node: node(),
                old: info(node().0).pools[0].id,
                new: info(node().0 + 10).pools[0].id,
            },
            "pool-size" => {
                let mut info = info(node().0);
                info.pools[0].bytes = argument(2).parse::<u64>().unwrap() * GIB;
                Command::RegisterNode(info)
            }
            "second-pool" => {
                let second = PoolInfo::new(second_location(node().0).pool, String::new(), GIB);
                let mut info = info(node().0);
                info.pools.push(PoolInfo { path: "/dev/sdc".into(), ..second });
                Command::RegisterNode(info)
            }
            "mode" => {
                Command::SetPoolMode { at: location(node().0), mode: argument(2).parse().unwrap() }
            }
            "remove-pool" => Command::RemovePool { at: location(node().0) },
            "finalize" => {
                Command::FinalizeUpgrade { version: ClusterVersion(argument(1).parse().unwrap()) }
            }
            "rolled-back" => {
                Command::ReplicaRolledBack { replica: replica(), reason: "test".into() }
            }
            "restored" => Command::ReplicaRestored { replica: replica(), sealed: epoch },
            "pause" => Command::PauseResync { replica: replica(), paused: true },
            "resume" => Command::PauseResync { replica: replica(), paused: false },
            "salvage" => {
                let from = self.found(argument(1).parse().unwrap());
                Command::SalvageVolume { volume, isr_version, from, user: "ada".into() }
            }
            "create" => create(&words),
            "ready" => Command::ReplicaReady { replica: replica() },
            "failed" => Command::ReplicaFailed { replica: replica(), reason: "test".into() },
            "add" => {
                let replica = new_replica(argument(1).chars().next().unwrap());
                Command::AddReplica { volume, added, replica }
            }
            "remove-replica" => Command::RemoveReplica { volume, replica: replica(), isr_version },
            "modify" => {
                let value = |key: &str| {
                    words.iter().find_map(|w| w.split_once('=').filter(|(k, _)| *k == key))
                };
                let repl = value("repl").map(|(_, repl)| repl.parse().unwrap());
                let class =
                    value("class").map(|(_, text)| PoolClass::parse_optional(text).unwrap());
                Command::ModifyVolume { volume, modified, repl, class }
            }
            "limit" => {
                let value = |key: &str| {
                    let pair = words.iter().find_map(|w| w.split_once('=').filter(|p| p.0 == key));
                    // "none" is no number.
                    pair.map(|(_, limit)| limit.parse().ok())
                };
                let iops = value("iops");
                let bandwidth = value("bytes");
                Command::LimitVolume {
                    volume,
                    modified,
                    iops,
                    bandwidth,
                    io_timeout: value("timeout"),
                    write_through: None,
                }
            }
            "move" => {
                let to = new_replica(argument(2).chars().next().unwrap());
                Command::MoveReplica { volume, added, from: replica(), to }
            }
            "release" => Command::ReleaseReplica { volume, replica: replica(), isr_version },
            "delete" => Command::DeleteVolume { volume, only_if_incomplete: false },
            "abort-create" => Command::DeleteVolume { volume, only_if_incomplete: true },
            "deleted" => Command::ReplicaDeleted { replica: replica() },
            "expand" => Command::ExpandBegin { volume, size: size(1), requested_size: size(1) },
            "resized" => Command::ReplicaResized { replica: replica(), size: size(2) },
            "begin" => {
                let own = EngineInstance(Uuid::from_u128(node().0.into()));
                let given = step.split_whitespace().any(|w| w.starts_with('i'));
                let instance = if given { engine } else { own };
                let internal = words.contains(&"internal");
                let expected_epoch = epoch;
                Command::BeginAttach { volume, node: node(), instance, expected_epoch, internal }
            }
            "activate" => Command::Activate {
                volume,
                epoch,
                instance: engine,
                isr: replicas(argument(1)).into_iter().map(in_sync).collect(),
                isr_version,
            },
            "detach" => {
                let clean = argument(1) == "clean";
                Command::Detach { volume, epoch, instance: engine, clean }
            }
            "fence" => Command::Fence { volume, expected_epoch: epoch },
            "sealed" => Command::FenceSealed { volume, epoch, replica: replica() },
            "shrink" => {
                Command::ShrinkIsr { volume, epoch, isr_version, remove: replicas(argument(1)) }
            }
            "grow" => Command::GrowIsr {
                volume,
                epoch,
                isr_version,
                add: in_sync(replica()),
                met_damage: false,
            },
            "snap" => {
                let named = words.iter().find_map(|word| word.strip_prefix("as="));
                Command::CreateSnapshot {
                    snapshot: snapshot(argument(1)),
                    name: named.unwrap_or(argument(1)).replace("<empty>", ""),
                    volume,
                    created_unix_ms: 1_700_000_000_000,
                    hidden: words.contains(&"hidden"),
                }
            }
            "taken" => Command::SnapshotTaken {
                snapshot: snapshot(argument(1)),
                epoch,
                isr_version,
                replicas: replicas(argument(2)),
            },
            "abort" => Command::AbortSnapshot { snapshot: snapshot(argument(1)) },
            "group" => Command::CommitGroup {
                group: types::GroupSnapshotId(snapshot(argument(1)).0),
                name: "group".into(),
                members: words[2..].iter().map(|name| snapshot(name)).collect(),
            },
            "ungroup" => {
                Command::DeleteGroup { group: types::GroupSnapshotId(snapshot(argument(1)).0) }
            }
            "unsnap" => Command::DeleteSnapshot { snapshot: snapshot(argument(1)) },
            "dropped" => Command::SnapshotDropped {
                snapshot: snapshot(argument(1)),
                replica: self::replica(argument(2).chars().next().unwrap()),
            },
            "key" => {
                let generation = argument(1).parse().unwrap();
                Command::SetKey {
                    volume,
                    key: crate::WrappedKey { generation, bytes: argument(2).into() },
                }
            }
            "revert" => Command::BeginRevert {
                volume,
                last_written: Epoch(argument(3).parse().unwrap()),
                to: snapshot(argument(1)),
                undo: snapshot(argument(2)),
                undo_name: argument(2).into(),
            },
            "reverted" => Command::Reverted { volume, epoch, to: snapshot(argument(1)) },
            "join" => Command::JoinShare { volume, node: node(), session: session(2) },
            "leave" => Command::LeaveShare { volume, node: node(), session: session(2) },
            "fence-client" => Command::FenceClient { volume, session: session(1) },
            "confirm" => {
                let cut_off = (1..words.len()).map(session).collect();
                Command::ConfirmShare { volume, epoch, port: 1, cut_off }
            }
            "allow" => Command::AllowMigration { volume, epoch },
            "migrate" => Command::BeginMigration { volume, epoch, node: node(), id: engine_of(1) },
            "end-migration" => Command::EndMigration { volume, node: node(), id: engine_of(2) },
            "abort-migration" => Command::AbortMigration { volume, target: node() },
            "populated" => Command::Populated { volume, epoch },
            other => panic!("no step {other:?}"),
        }
    }
}

fn create(words: &[&str]) -> Command {
    let pairs: BTreeMap<&str, &str> = words[2..].iter().filter_map(|w| w.split_once('=')).collect();
    let get =
        |key: &str, default: &'static str| pairs.get(key).copied().unwrap_or(default).to_owned();
    let size = get("bytes", "1073741824").parse().unwrap();
    Command::CreateVolume {
        volume: VolumeId(Uuid::from_u128(get("id", "3840").parse().unwrap())),
        name: words[1].replace("<empty>", "").replace("<long>", &"x".repeat(129)),
        size,
        requested_size: pairs.get("requested").map_or(size.max(1), |text| text.parse().unwrap()),
        claim: get("claim", ""),
        repl: get("repl", "2").parse().unwrap(),
        class: PoolClass::parse_optional(&get("class", "")).unwrap(),
        fs_type: FsType::parse_optional(&get("fs", "ext4")).unwrap(),
        encrypted: words.contains(&"encrypted"),
        pinned: false,
        constraints: crate::Constraints::default(),
        source: match (pairs.get("source"), pairs.get("clone")) {
            (Some(name), _) => Some(Source::Snapshot(snapshot(name))),
            (_, Some(name)) => Some(Source::Clone { volume: VOLUME, snapshot: snapshot(name) }),
            _ => words.contains(&"image").then_some(Source::Image),
        },
        source_bytes: 0,
        replicas: get("on", "ab").chars().filter(|c| *c != '-').map(new_replica).collect(),
    }
}

/// Runs each row from a fresh `start` and checks the outcome of its last step.
pub(super) fn check(start: fn() -> Scenario, rows: &[(&str, &str)]) {
    for (steps, expected) in rows {
        let mut scenario = start();
        let (before, last) = steps.rsplit_once(';').unwrap_or(("", steps));
        for step in before.split(';').map(str::trim).filter(|step| !step.is_empty()) {
            scenario.must(step);
        }
        let outcome = scenario.step(last.trim());
        assert_eq!(word(&outcome), *expected, "{steps}: {outcome:?}");
    }
}
