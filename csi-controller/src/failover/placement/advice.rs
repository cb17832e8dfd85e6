//! Where a new pod belongs, as a function of its volumes, of who uses them, and of the nodes.

use super::super::observe::{View, is_up};
use super::super::views::{Backing, Phase, PodView};
use super::fit::fits;
use client::api::Volume;
use k8s_openapi::api::core::v1::PodSpec;
use std::collections::{BTreeMap, BTreeSet};

/// Weight of a copy that is in sync, of 100: reads stay on the node.
const COPY: i32 = 50;
/// Weight of the node that has the volume, or has just had it: nothing has to be detached first.
const ATTACHED: i32 = 50;
/// Highest weight that Kubernetes takes.
const MOST: i32 = 100;

/// Where a pod belongs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Advice {
    /// The one node where it can run now: another pod there uses a volume of it.
    pub only: Option<String>,
    /// Nodes that suit it better than others, with weights from 1 to 100.
    pub rather: BTreeMap<String, i32>,
}

/// Where `pod`, which is on no node yet, belongs. `others`: the pods of its namespace.
///
/// A pod that nobody makes anew is never bound to a node: if that one changed its mind, the pod would wait for ever.
pub fn advise(pod: &PodView, spec: &PodSpec, others: &[PodView], view: &View) -> Advice {
    let up = |name: &str| view.cluster.nodes.iter().any(|node| node.name == name && is_up(node));
    let takes =
        |name: &str| up(name) && view.nodes.get(name).is_some_and(|node| fits(spec, name, node));
    let mut homes = BTreeSet::new();
    let mut rather = BTreeMap::new();
    let mut favour = |name: &str, weight: i32| {
        let sum: &mut i32 = rather.entry(name.to_owned()).or_default();
        *sum = (*sum + weight).min(MOST);
    };
    for (claim, volume) in volumes(pod, view) {
        let attached = volume.attached_node_name.as_str();
        let mut users = users(pod, claim, others).filter(|name| up(name));
        // Where it is in use, if it may go there; else where a pod waits for it already, which would wait for ever if this
        // one won: then this one waits for its turn, if it cannot go there.
        let home = match users.clone().find(|name| *name == attached) {
            Some(home) => takes(home).then_some(home),
            None => users.next(),
        };
        homes.extend(home.map(str::to_owned));
        let copies = volume.replicas.iter().filter(|copy| copy.in_sync && copy.state != "failed");
        for name in copies.map(|copy| copy.node_name.as_str()).filter(|name| takes(name)) {
            favour(name, COPY);
        }
        if takes(attached) {
            favour(attached, ATTACHED);
        }
    }
    // With two homes it can run nowhere until one of them is given up.
    let only = if homes.len() == 1 { homes.pop_first() } else { None };
    match only {
        Some(only) if pod.controller.is_some() => {
            Advice { only: Some(only), rather: BTreeMap::new() }
        }
        Some(only) => Advice { only: None, rather: [(only, MOST)].into() },
        None => Advice { only: None, rather },
    }
}

/// Volumes of ours behind the pod's claims. What is not bound yet has no data to be near to.
pub(super) fn volumes<'a>(
    pod: &'a PodView,
    view: &'a View,
) -> impl Iterator<Item = (&'a str, &'a Volume)> {
    pod.claims.iter().filter_map(|claim| {
        let key = (pod.id.namespace.clone(), claim.clone());
        let Backing::Holdfast(id) = &view.claims.get(&key)?.backing else { return None };
        let volume = view.cluster.volumes.iter().find(|volume| volume.volume_id == *id)?;
        Some((claim.as_str(), volume))
    })
}

/// Nodes of pods that use `claim`, or wait there for it, and are to stay.
fn users<'a>(
    pod: &'a PodView,
    claim: &'a str,
    others: &'a [PodView],
) -> impl Iterator<Item = &'a str> + Clone {
    let uses = move |other: &&PodView| {
        !other.node.is_empty()
            && !other.terminating
            && other.phase != Phase::Ended
            && other.id.namespace == pod.id.namespace
            && other.claims.iter().any(|one| one == claim)
    };
    others.iter().filter(uses).map(|other| other.node.as_str())
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::failover::views::{ClaimView, NodeView, PodId};
    use client::api::{GetClusterResponse, Node, Replica};

    pub fn pod(name: &str, node: &str, claims: &[&str]) -> PodView {
        PodView {
            id: PodId { namespace: "db".into(), name: name.into(), uid: name.into() },
            node: node.into(),
            claims: claims.iter().map(|&claim| claim.into()).collect(),
            controller: Some("ReplicaSet".into()),
            phase: Phase::Running,
            ..PodView::default()
        }
    }

    /// Three nodes; `data` has copies on n1 and n2 and is attached to n1, `more` has them on n2 and n3 and is not attached.
    pub fn view() -> View {
        let volume = |id: &str, on: [&str; 2], attached: &str| Volume {
            volume_id: id.into(),
            attached_node_name: attached.into(),
            replicas: on
                .map(|node| Replica { node_name: node.into(), in_sync: true, ..Replica::default() })
                .into(),
            ..Volume::default()
        };
        let names = ["n1", "n2", "n3"];
        let node = |name: &str| Node { name: name.into(), state: "up".into(), ..Node::default() };
        let claim = |name: &str| {
            let backing = Backing::Holdfast(name.into());
            let (namespace, uid) = ("db".into(), String::new());
            let view = ClaimView {
                namespace,
                name: name.into(),
                uid,
                backing,
                reclaim: None,
                volume: Default::default(),
            };
            (("db".into(), name.into()), view)
        };
        View {
            cluster: GetClusterResponse {
                nodes: names.map(node).into(),
                volumes: vec![volume("data", ["n1", "n2"], "n1"), volume("more", ["n2", "n3"], "")],
                ..GetClusterResponse::default()
            },
            nodes: names.map(|name| (name.into(), NodeView::default())).into(),
            claims: ["data", "more"].map(claim).into(),
        }
    }

    fn shown(advice: Advice) -> String {
        match advice.only {
            Some(only) => format!("only {only}"),
            None => {
                let one = |(name, weight)| format!("{name} {weight}");
                advice.rather.into_iter().map(one).collect::<Vec<_>>().join(", ")
            }
        }
    }

    type Row = (&'static str, fn(&mut View, &mut PodView, &mut Vec<PodView>), &'static str);

    /// A pod with `data`, which pod `old` on n1 uses: a rollout that begins with the new pod.
    #[test]
    fn a_pod_belongs_where_its_data_are() {
        let rows: &[Row] = &[
            ("in use", |_, _, _| {}, "only n1"),
            ("the old pod ends", |_, _, o| o[0].terminating = true, "n1 100, n2 50"),
            ("the old pod has ended", |_, _, o| o[0].phase = Phase::Ended, "n1 100, n2 50"),
            ("of another namespace", |_, _, o| o[0].id.namespace = "x".into(), "n1 100, n2 50"),
            (
                "in use by nobody any more",
                |v, _, o| {
                    o.clear();
                    v.cluster.volumes[0].attached_node_name.clear();
                },
                "n1 50, n2 50",
            ),
            (
                "a copy is behind, another has failed",
                |v, _, o| {
                    o.clear();
                    v.cluster.volumes[0].attached_node_name.clear();
                    v.cluster.volumes[0].replicas[0].in_sync = false;
                    v.cluster.volumes[0].replicas[1].state = "failed".into();
                },
                "",
            ),
            ("the node is lost", |v, _, _| v.cluster.nodes[0].state = "lost".into(), "n2 50"),
            (
                "the node is drained",
                |v, _, _| v.nodes.get_mut("n1").into_iter().for_each(|n| n.cordoned = true),
                "n2 50",
            ),
            (
                "it waits elsewhere already, and the old pod was deleted: its successor must not win",
                |_, _, o| {
                    o[0].terminating = true;
                    o.push(PodView { phase: Phase::Pending, ..pod("new", "n3", &["data"]) });
                },
                "only n3",
            ),
            (
                "the same, and the successor cannot go there",
                |v, _, o| {
                    v.nodes.get_mut("n3").into_iter().for_each(|n| n.cordoned = true);
                    o[0].terminating = true;
                    o.push(PodView { phase: Phase::Pending, ..pod("new", "n3", &["data"]) });
                },
                "only n3",
            ),
            (
                "it waits elsewhere, and is in use",
                |_, _, o| o.push(PodView { phase: Phase::Pending, ..pod("new", "n3", &["data"]) }),
                "only n1",
            ),
            ("nobody would make it anew", |_, p, _| p.controller = None, "n1 100"),
            ("no volume of ours", |_, p, _| p.claims = vec!["other".into()], ""),
            ("not bound yet, beside one that is", |_, p, _| p.claims.push("new".into()), "only n1"),
            ("two volumes", |_, p, _| p.claims.push("more".into()), "only n1"),
            (
                "two volumes, in use at two places",
                |_, p, o| {
                    p.claims.push("more".into());
                    o.push(pod("third", "n2", &["more"]));
                },
                "n1 100, n2 100, n3 50",
            ),
        ];
        for (name, change, wanted) in rows {
            let (mut view, mut new) = (view(), pod("new", "", &["data"]));
            let mut others = vec![pod("old", "n1", &["data"])];
            change(&mut view, &mut new, &mut others);
            let advice = advise(&new, &PodSpec::default(), &others, &view);
            assert_eq!(shown(advice), *wanted, "{name}");
        }
    }
}
