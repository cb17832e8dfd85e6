//! Injects each fault under load, requires that `holdfast status` names its cause first, repairs it as
//! advised, and requires a healthy cluster with the right data.

mod cluster;
mod guide;
mod rows;

use anyhow::{Result, ensure};
use cluster::{Cluster, Injury};
use kit::Rng;
use lab::soak::{FAULTS, FaultKind, Rot};
use rows::{Expected, expected};

/// The faults that the soak test under PostgreSQL does not have.
const FURTHER_FAULTS: [FaultKind; 5] = [
    FaultKind::DiskDrags,
    FaultKind::DistantLink,
    FaultKind::Rot(Rot::Volume),
    FaultKind::Clock { hours: 2 },
    FaultKind::Copied,
];
/// The faults are divided among this many labs.
const PARTS: usize = 4;
/// The pairs of faults that one test plays.
const PAIRS: usize = 4;

#[tokio::test]
#[ignore = "only in `make prove`"]
async fn status_names_each_cause_1() -> Result<()> {
    play_part(0).await
}

#[tokio::test]
#[ignore = "only in `make prove`"]
async fn status_names_each_cause_2() -> Result<()> {
    play_part(1).await
}

#[tokio::test]
#[ignore = "only in `make prove`"]
async fn status_names_each_cause_3() -> Result<()> {
    play_part(2).await
}

#[tokio::test]
#[ignore = "only in `make prove`"]
async fn status_names_each_cause_4() -> Result<()> {
    play_part(3).await
}

#[tokio::test]
#[ignore = "only in `make prove`"]
async fn advice_repairs_pairs_of_faults_1() -> Result<()> {
    play_pairs(1).await
}

#[tokio::test]
#[ignore = "only in `make prove`"]
async fn advice_repairs_pairs_of_faults_2() -> Result<()> {
    play_pairs(2).await
}

#[tokio::test]
#[ignore = "only in `make prove`"]
async fn advice_repairs_pairs_of_faults_3() -> Result<()> {
    play_pairs(3).await
}

/// Each fault that shows without Kubernetes, once.
fn faults() -> Vec<FaultKind> {
    let mut kinds = Vec::new();
    for kind in FAULTS.iter().map(|fault| fault.kind).chain(FURTHER_FAULTS) {
        if !kinds.contains(&kind) && !matches!(expected(kind), Expected::OnlyOnKubernetes) {
            kinds.push(kind);
        }
    }
    kinds
}

async fn play_part(part: usize) -> Result<()> {
    let kinds = faults().into_iter().skip(part).step_by(PARTS);
    play_each(2, kinds.map(|kind| vec![Injury { kind, node: 2 }])).await
}

/// `HOLDFAST_CATALOGUE_SEED` selects other pairs.
async fn play_pairs(stream: u64) -> Result<()> {
    let seed = std::env::var("HOLDFAST_CATALOGUE_SEED").map_or(Ok(0), |text| text.parse())?;
    let mut kinds = faults();
    kinds.retain(|kind| matches!(expected(*kind), Expected::Cause { .. }));
    Rng::new(seed, stream).shuffle(&mut kinds);
    let pairs = kinds.chunks_exact(2).take(PAIRS).map(|kinds| {
        let mut pair = vec![Injury { kind: kinds[0], node: 2 }, Injury { kind: kinds[1], node: 3 }];
        // Only a working cluster can be given these.
        pair.sort_by_key(|injury| !matches!(injury.kind, FaultKind::Full | FaultKind::Copied));
        pair
    });
    play_each(3, pairs).await
}

async fn play_each(replicas: u32, cases: impl Iterator<Item = Vec<Injury>>) -> Result<()> {
    let mut failures = Vec::new();
    for injuries in cases {
        // A node remembers its faults, so each case gets a new cluster.
        if let Err(error) = Cluster::start(replicas).await?.play(&injuries).await {
            failures.push(format!("{injuries:?}: {error:#}"));
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}
