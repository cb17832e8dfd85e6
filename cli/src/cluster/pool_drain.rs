//! Waits for the drain of a pool, and says what it waits for.

use anyhow::{Result, bail};
use client::Client;
use client::api::{GetClusterResponse, PoolMode, Replica, ReplicaStatus, Volume};
use core::time::Duration;
use health::{in_sync, label};
use std::collections::BTreeSet;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A drain counts as blocked once no replica has been on its way for this long. The leader waits
/// 10 s before it rebuilds a detached volume.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(30);
/// A replaced replica that needs no scrub is released well within this time.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a replica is still in the pool.
#[derive(Debug, PartialEq, Eq)]
enum Wait<'v> {
    /// Its replacement is being built.
    Rebuild,
    /// Its replacement is in sync. It is released at once, or after a scrub of the volume (R37).
    Release,
    Blocked(&'v str),
}

/// Waits until the pool `id` has no replicas. Fails if its drain was ended or is blocked.
pub async fn drained(client: &Client, id: &str) -> Result<()> {
    let mut progressed = Instant::now();
    let mut changed = Instant::now();
    let mut shown_count = 0;
    let mut shown_scrubs = BTreeSet::new();
    loop {
        let cluster = client.get_cluster().await?;
        let mut pools = cluster.nodes.iter().flat_map(|node| &node.pools);
        let Some(pool) = pools.find(|pool| pool.pool_id == id && pool.replica_count > 0) else {
            return Ok(());
        };
        if pool.mode() != PoolMode::Draining {
            bail!("the drain was ended: {} is now {}", pool.path, pool.mode());
        }
        if shown_count != pool.replica_count {
            shown_count = pool.replica_count;
            changed = Instant::now();
            eprintln!("Replicas left in {}: {shown_count}", pool.path);
        }
        let mut obstacles = Vec::new();
        for (volume, wait) in waits(&cluster, id) {
            match wait {
                Wait::Rebuild => {
                    progressed = Instant::now();
                    changed = progressed;
                }
                Wait::Release => {
                    progressed = Instant::now();
                    if changed.elapsed() > RELEASE_TIMEOUT
                        && shown_scrubs.insert(label(volume).to_string())
                    {
                        eprintln!(
                            "{} has its new replica. The old one is kept until the volume has been \
                             scrubbed; `holdfast status` shows the progress.",
                            label(volume)
                        );
                    }
                }
                Wait::Blocked(why) => obstacles.push(format!("{}: {why}", label(volume))),
            }
        }
        if progressed.elapsed() > BLOCKED_TIMEOUT {
            bail!(
                "some replicas cannot be moved; the drain continues once that changes:\n  {}",
                obstacles.join("\n  ")
            );
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Each volume that has a replica in the pool `id`, and why.
fn waits<'c>(cluster: &'c GetClusterResponse, id: &str) -> Vec<(&'c Volume, Wait<'c>)> {
    let volumes = cluster.volumes.iter().chain(&cluster.deleted_volumes);
    volumes.filter_map(|volume| Some((volume, wait_of(volume, id)?))).collect()
}

/// `None` if `volume` has no replica in the pool `id`.
fn wait_of<'v>(volume: &'v Volume, id: &str) -> Option<Wait<'v>> {
    let is_there =
        |replica: &&Replica| replica.pool_id == id && replica.status() != ReplicaStatus::Deleting;
    let old = volume.replicas.iter().find(is_there)?;
    let stays = |replica: &&Replica| {
        replica.pool_id != id && replica.status() == ReplicaStatus::InSync && !replica.leaving
    };
    let is_replaced = volume.replicas.iter().filter(stays).count() >= volume.repl as usize;
    let arrives = |replica: &Replica| {
        matches!(replica.status(), ReplicaStatus::Rebuilding | ReplicaStatus::Stale)
    };
    let why = match volume.rebuild_blocked.as_str() {
        _ if in_sync(volume) == 0 => "no in-sync replica is reachable",
        "" if is_replaced && old.former_member && volume.has_lost_blocks() => {
            "its old replica may have the last copy of a lost block; see `holdfast why`"
        }
        "" if is_replaced && volume.replicas_differ => {
            "its replicas differ, so the old one is kept unless a scrub finds only that one damaged; see `holdfast why`"
        }
        "" if is_replaced => return Some(Wait::Release),
        "" if volume.replicas.iter().any(arrives) => return Some(Wait::Rebuild),
        "" if volume.placement == "local" => {
            "it is pinned, and its node has no other pool with space"
        }
        "" if volume.degraded => "it is degraded, and no pool takes another replica",
        "" => "the pools of all suitable nodes are cordoned, draining or too full",
        why => why,
    };
    Some(Wait::Blocked(why))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A volume with two desired replicas. The replicas are in the pools `0`, `1` and so on.
    fn volume(statuses: &[ReplicaStatus]) -> Volume {
        let mut volume = Volume { repl: 2, ..Volume::default() };
        for (pool, status) in statuses.iter().enumerate() {
            volume.replicas.push(Replica {
                pool_id: pool.to_string(),
                in_sync: matches!(status, ReplicaStatus::InSync | ReplicaStatus::Down),
                status: (*status).into(),
                ..Replica::default()
            });
        }
        volume
    }

    #[test]
    fn replica_that_waits_for_its_release_does_not_block_the_drain() {
        use ReplicaStatus::{Deleting, Down, InSync, Rebuilding};
        let no_space = "the pools of all suitable nodes are cordoned, draining or too full";
        for (statuses, expected) in [
            (&[InSync, InSync][..], Some(Wait::Blocked(no_space))),
            (&[InSync, InSync, Rebuilding], Some(Wait::Rebuild)),
            (&[InSync, InSync, InSync], Some(Wait::Release)),
            (&[InSync, Down, InSync], Some(Wait::Blocked(no_space))),
            (&[Deleting, InSync, InSync], None),
        ] {
            assert_eq!(wait_of(&volume(statuses), "0"), expected, "{statuses:?}");
        }
    }

    #[test]
    fn scrub_that_cannot_succeed_blocks_the_drain() {
        let differing = Volume { replicas_differ: true, ..volume(&[ReplicaStatus::InSync; 3]) };
        assert!(
            matches!(wait_of(&differing, "0"), Some(Wait::Blocked(why)) if why.contains("differ"))
        );
    }
}
