//! Short soak tests: PostgreSQL, and volumes with all their functions, under injected faults.

use e2e::{print_log_tails, unused_dir};
use lab::soak::{self, FAULTS, Fault, FaultKind, Options, Summary, volumes};
use lab::{Guard, Lab, Plan};

/// Runs `workload` on a new lab, and removes the lab.
async fn on_new_lab<T>(workload: impl AsyncFnOnce(Plan) -> anyhow::Result<T>) -> T {
    let dir = unused_dir();
    let _guard = Guard::of(&dir).unwrap();
    let result = workload(Plan::new(dir.clone(), 3)).await;
    let ended = Lab::open(&dir).and_then(|lab| {
        if result.is_err() {
            print_log_tails(&lab);
        }
        lab.down()
    });
    let summary = result.unwrap();
    ended.unwrap();
    summary
}

/// Runs a soak of `rounds` rounds and checks that no row is lost.
async fn soak(faults: Vec<Fault>, rounds: u32, seed: u64) -> Summary {
    let summary = on_new_lab(async |plan| {
        soak::run(&Options { plan, rounds, seed, faults }, |line| println!("{line}")).await
    })
    .await;
    assert_eq!((summary.rounds, summary.lost, summary.phantom), (rounds, 0, 0));
    summary
}

/// Twelve faults of every kind, a third of them in `make test`; `make soak` has any number.
#[tokio::test(flavor = "multi_thread")]
async fn no_acknowledged_row_is_lost_under_faults() {
    let (faults, rounds) = match kit::part(3) {
        Some(part) => (FAULTS[..12].iter().copied().skip(part as usize).step_by(3).collect(), 4),
        None => (FAULTS.to_vec(), 12),
    };
    let summary = soak(faults, rounds, 1).await;
    println!("longest stall: {} ms", summary.longest_stall_ms);
}

/// The database gets ENOSPC whichever replica's pool is full, and recovers once there is free
/// space. This runs on ext4 and XFS, which react differently.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn no_acknowledged_row_is_lost_when_a_pool_runs_full() {
    let full = FAULTS.iter().copied().filter(|fault| fault.kind == FaultKind::Full);
    let full: Vec<Fault> = full.collect();
    for (number, seed) in [2, 3].into_iter().enumerate() {
        if kit::part(2).is_none_or(|part| part as usize == number) {
            soak(full.clone(), 2, seed).await;
        }
    }
}

/// The soak fails if one of these faults restarts PostgreSQL. It runs on XFS, with the Raft logs on
/// the pools' disks.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn postgres_keeps_running_through_pauses() {
    let pauses: Vec<Fault> = FAULTS.iter().copied().filter(Fault::is_pause).collect();
    let rounds = pauses.len() as u32;
    soak(pauses, rounds, 3).await;
}

/// One round of each fault that leaves a sector unreadable. The soak fails if a block is lost.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn bad_and_torn_sectors_cost_no_data() {
    let faults: Vec<Fault> = FAULTS.iter().copied().filter(Fault::leaves_bad_sector).collect();
    let rounds = faults.len() as u32;
    soak(faults, rounds, 0).await;
}

/// Runs the second workload, with one round for each fault whose name contains one of `names`.
async fn soak_volumes(names: &[&str], seed: u64) {
    let faults = soak::select(&volumes::faults(), names, &[]).unwrap();
    let rounds = faults.len() as u32;
    let summary = on_new_lab(async |plan| {
        volumes::run(&Options { plan, rounds, seed, faults }, |line| println!("{line}")).await
    })
    .await;
    println!("{:#?}", summary.operations);
    assert!(summary.operations["Write"].done > 0);
}

/// `make soak WORKLOAD=volumes` has all faults, and any number of rounds.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn volumes_snapshots_and_backups_match_their_model_under_faults() {
    soak_volumes(&["power cut on all", "clock of all", "one node cut off"], 1).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn bit_rot_and_copied_nodes_cost_no_data() {
    soak_volumes(&["bit rot", "copied"], 1).await;
}
