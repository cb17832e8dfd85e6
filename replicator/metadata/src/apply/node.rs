//! Applies the commands that add, register and remove nodes, and that mark them as up or down.

use super::change::{Change, OK};
use crate::event::EventKind;
use crate::node::{Node, NodeInfo, NodeStatus};
use crate::outcome::{Outcome, Refused};
use crate::state::State;
use crate::version::{Build, ClusterVersion};
use types::{EngineInstance, NodeId};

/// Checks a node's id and name. It may have the name of the node that it `replaces`.
pub(super) fn check_name(
    state: &State,
    node: NodeId,
    name: &str,
    replaces: Option<NodeId>,
) -> Result<(), Refused> {
    if node.0 == 0 {
        return Err(Refused::Invalid {
            field: "node".into(),
            value: "0".into(),
            accepted: "ids start at 1".into(),
        });
    }
    if state.removed_nodes.contains(&node) {
        return Err(Refused::NodeRemoved { node });
    }
    if name.is_empty() || name.len() > 253 || name.chars().any(char::is_control) {
        return Err(Refused::Invalid {
            field: "name".into(),
            value: name.chars().take(64).collect(),
            accepted: "1 to 253 printable bytes".into(),
        });
    }
    match state
        .nodes
        .values()
        .find(|n| n.name == name && n.node != node && Some(n.node) != replaces)
    {
        Some(other) => Err(Refused::Conflict {
            name: name.into(),
            field: "node".into(),
            existing: other.node.to_string(),
            requested: node.to_string(),
        }),
        None => Ok(()),
    }
}

/// Checks that each pool of `info` is listed once, and belongs to no node but the one it `replaces`.
pub(super) fn check_pools(
    state: &State,
    info: &NodeInfo,
    replaces: Option<NodeId>,
) -> Result<(), Refused> {
    for (index, pool) in info.pools.iter().enumerate() {
        let is_listed_twice = info.pools[..index].iter().any(|other| other.id == pool.id);
        let conflicting = match state.owner_of(pool.id) {
            Some(owner) if owner.node != info.node && Some(owner.node) != replaces => {
                Some(owner.node)
            }
            _ if is_listed_twice => Some(info.node),
            _ => None,
        };
        if let Some(other) = conflicting {
            return Err(Refused::Conflict {
                name: pool.id.to_string(),
                field: "node".into(),
                existing: other.to_string(),
                requested: info.node.to_string(),
            });
        }
    }
    Ok(())
}

pub(super) fn check_build(
    node: NodeId,
    build: &Build,
    version: ClusterVersion,
) -> Result<(), Refused> {
    if !build.versions.contains(version) {
        return Err(Refused::VersionUnsupported { node, build: build.clone(), version });
    }
    Ok(())
}

/// Describes the pools that were added, expanded or removed.
fn pool_changes(before: &Node, after: &Node) -> Vec<String> {
    let changed = after.pools.iter().filter(|pool| !pool.is_out()).filter_map(|pool| {
        let what = match before.pool(pool.id) {
            None => "was added with",
            Some(old) if !old.is_out() && old.bytes < pool.bytes => "was expanded to",
            Some(_) => return None,
        };
        Some(format!("pool {} {what} {}", pool.path, types::format_size(pool.bytes)))
    });
    let removed = before.pools.iter().filter(|pool| after.pool(pool.id).is_none());
    changed.chain(removed.map(|pool| format!("pool {} was removed", pool.path))).collect()
}

impl Change {
    pub(super) fn register_node(&mut self, state: &mut State, info: &NodeInfo) -> Outcome {
        let node = info.node;
        check_name(state, node, &info.name, None)?;
        if let Some(zone) = &info.zone
            && (zone.is_empty() || zone.len() > 63 || zone.chars().any(char::is_control))
        {
            return Err(Refused::Invalid {
                field: "zone".into(),
                value: zone.chars().take(64).collect(),
                accepted: "1 to 63 printable bytes".into(),
            });
        }
        let mut new = Node::new(info.clone(), NodeStatus::Up);
        if let Some((_, left_out)) =
            state.replicas_on(node).find(|(_, r)| new.pool(r.pool).is_none())
        {
            return Err(Refused::PoolMissing { node, pool: left_out.pool });
        }
        check_pools(state, info, None)?;
        check_build(node, &info.build, state.version)?;
        let before = state.nodes.get(&node);
        let mut changes = Vec::new();
        if let Some(before) = before.filter(|before| before.status != NodeStatus::Unknown) {
            new.inherit(before, |_| false);
            changes = pool_changes(before, &new);
        }
        if before == Some(&new) {
            return OK;
        }
        let before = before.map(|n| n.status);
        self.put_node(state, new);
        match before {
            Some(NodeStatus::Down) => {
                self.event(state, EventKind::NodeUp, None, Some(node), "heartbeats resumed".into());
            }
            None | Some(NodeStatus::Unknown) => {
                let message = format!("node {:?} registered", info.name);
                self.event(state, EventKind::NodeRegistered, None, Some(node), message);
            }
            Some(NodeStatus::Up) => {}
        }
        for message in changes {
            self.event(state, EventKind::PoolChanged, None, Some(node), message);
        }
        OK
    }

    pub(super) fn add_node(
        &mut self,
        state: &mut State,
        node: NodeId,
        name: &str,
        control_address: &str,
    ) -> Outcome {
        check_name(state, node, name, None)?;
        if let Some(known) = state.nodes.get(&node) {
            if known.name != name {
                return Err(Refused::Conflict {
                    name: node.to_string(),
                    field: "name".into(),
                    existing: known.name.clone(),
                    requested: name.into(),
                });
            }
            return OK;
        }
        self.put_node(
            state,
            Node {
                node,
                name: name.into(),
                control_address: control_address.into(),
                data_address: String::new(),
                pools: Vec::new(),
                modes: [].into(),
                zone: None,
                process: EngineInstance::default(),
                build: Build::default(),
                status: NodeStatus::Unknown,
            },
        );
        OK
    }

    pub(super) fn remove_node(&mut self, state: &mut State, node: NodeId) -> Outcome {
        if state.removed_nodes.contains(&node) {
            return OK;
        }
        if !state.nodes.contains_key(&node) {
            return Err(Refused::NoNode { node });
        }
        let replicas = state.replicas_blocking_removal(node);
        let held = state.attached_to(node).count();
        let reason = if state.membership.contains(node) {
            "is still a Raft member".into()
        } else if replicas > 0 {
            format!("still has {replicas} replicas")
        } else if held > 0 {
            format!("still has {held} attached volumes")
        } else {
            self.forget_replicas(state, |replica| replica.node == node);
            self.mark_node_removed(state, node);
            let message = "removed from the cluster; its id cannot be reused".into();
            self.event(state, EventKind::NodeRemoved, None, Some(node), message);
            return OK;
        };
        Err(Refused::NodeInUse { node, reason })
    }

    pub(super) fn finalize_upgrade(
        &mut self,
        state: &mut State,
        version: ClusterVersion,
    ) -> Outcome {
        if version <= state.version {
            return OK;
        }
        for node in state.members() {
            let registered =
                state.nodes.get(&node).filter(|record| record.status != NodeStatus::Unknown);
            check_build(node, &registered.ok_or(Refused::NotRegistered { node })?.build, version)?;
        }
        let message = format!("the cluster version was raised from {} to {version}", state.version);
        if state.version < ClusterVersion::LAST_COPY && version >= ClusterVersion::LAST_COPY {
            self.upgrade_losses(state);
        }
        state.version = version;
        self.event(state, EventKind::UpgradeFinalized, None, None, message);
        OK
    }

    pub(super) fn node_down(&mut self, state: &mut State, node: NodeId) -> Outcome {
        let known = state.nodes.get(&node).ok_or(Refused::NoNode { node })?;
        if known.status == NodeStatus::Down {
            return OK;
        }
        let voters = &state.membership.voters;
        if voters.contains(&node) {
            let down = voters.iter().filter(|voter| state.is_down(**voter)).count();
            if down + 1 > voters.len().saturating_sub(1) / 2 {
                return Err(Refused::TooManyDown {
                    node,
                    down: u32::try_from(down).unwrap_or(u32::MAX),
                    voters: u32::try_from(voters.len()).unwrap_or(u32::MAX),
                });
            }
        }
        self.node(state, node)?.status = NodeStatus::Down;
        self.event(state, EventKind::NodeDown, None, Some(node), "heartbeats stopped".into());
        OK
    }

    pub(super) fn node_up(
        &mut self,
        state: &mut State,
        node: NodeId,
        process: EngineInstance,
    ) -> Outcome {
        let known = self.node(state, node)?;
        if known.status == NodeStatus::Unknown {
            // Without a registration, the node's data address and pool are unknown.
            return Err(Refused::NotRegistered { node });
        }
        let was_down = known.status == NodeStatus::Down;
        known.status = NodeStatus::Up;
        known.process = process;
        if was_down {
            self.event(state, EventKind::NodeUp, None, Some(node), "heartbeats resumed".into());
        }
        OK
    }
}
