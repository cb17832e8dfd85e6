//! Measures what a running PostgreSQL sees of each kind and length of outage, for the table in
//! docs/internals/failover-times.md.

use super::fault::{Fault, FaultKind, Victim, on};
use super::{LEDGER_CLIENTS, LOAD_TIME, Soak, Summary};
use crate::cluster::Plan;
use crate::net::{Cut, Switch};
use crate::{clock, journal};
use anyhow::{Context as _, Result, ensure};
use client::api::EventKind;
use std::time::Duration;
use tokio::time::sleep;

/// Each outage with its lengths in seconds.
const OUTAGES: &[(Fault, &[u64])] = &[
    (on(Victim::All, FaultKind::Switch(Switch::Off)), &[1, 6, 15, 60]),
    (on(Victim::All, FaultKind::Switch(Switch::Silent)), &[6, 15]),
    (on(Victim::All, FaultKind::DiskHangs), &[15, 60]),
    (on(Victim::Pod, FaultKind::DiskHangs), &[3, 12]),
    (on(Victim::Replica, FaultKind::DiskHangs), &[12]),
    (on(Victim::Pod, FaultKind::DiskErrors), &[6]),
    (on(Victim::All, FaultKind::SlowDisk), &[10]),
    (on(Victim::All, FaultKind::SlowLink), &[10]),
    (on(Victim::Replica, FaultKind::LossyLink), &[10]),
    (on(Victim::Replica, FaultKind::MtuMismatch), &[15]),
    (on(Victim::Replica, FaultKind::Cut(Cut::All)), &[1, 15]),
    // A failover comes last, because it may move the pod to the node without a replica.
    (on(Victim::Pod, FaultKind::Cut(Cut::All)), &[1, 15]),
];

/// Creates a lab, prints a row of a Markdown table for each outage whose name contains one of `only`
/// (for all if that is empty), and leaves the lab running.
///
/// # Errors
/// If no outage is selected, a row of the database is lost, or the cluster does not recover.
pub async fn run(plan: &Plan, only: &[String]) -> Result<()> {
    let mut outages = OUTAGES.to_vec();
    outages.retain(|(fault, _)| {
        only.is_empty() || only.iter().any(|text| fault.to_string().contains(text))
    });
    ensure!(!outages.is_empty(), "--only {only:?} selects no outage; try switch, disk or link");
    let mut soak = Soak::start(&Plan { shared_disk: true, ..plan.clone() }, "ext4").await?;
    let mut summary = Summary::default();
    say!(
        "| outage | length | longest pause | errors | PostgreSQL | replicas dropped | rows lost |"
    );
    say!("|---|---|---|---|---|---|---|");
    // A ledger client connects once at its start, and again after each error.
    let mut connections = LEDGER_CLIENTS as usize;
    for (fault, lengths) in outages {
        for &seconds in lengths {
            let begun = clock::now();
            let rejoins_before = rejoins(&soak).await?;
            let round = soak.round(fault, Duration::from_secs(seconds), 0).await;
            let database = round.with_context(|| format!("{fault} for {seconds} s"))?;
            sleep(LOAD_TIME).await;
            let pause = soak.audit(&mut summary, begun).await? as f64 / 1e3;
            let all = journal::read(&soak.ledger.connections())?.len();
            let errors = all.saturating_sub(std::mem::replace(&mut connections, all));
            let dropped = rejoins(&soak).await? - rejoins_before;
            let lost = summary.lost;
            say!(
                "| {fault} | {seconds} s | {pause:.1} s | {errors} | {database} | {dropped} | {lost} |"
            );
        }
    }
    soak.end(&mut summary).await
}

/// How often a replica has rejoined the ISR. A round ends only when all dropped replicas have.
async fn rejoins(soak: &Soak) -> Result<usize> {
    let client = soak.lab.client(soak.pod.node)?;
    let events = client.last_events(512, &soak.pod.volume.volume_id).await?;
    Ok(events.iter().filter(|event| event.kind() == EventKind::IsrGrown).count())
}
