//! What safety costs, against the same without it: that volumes are synced every second or encrypted, and that nodes speak TLS. By hand, on
//! a quiet machine: `HOLDFAST_ROUNDS=8 cargo test --profile lab -p e2e --test cost -- --nocapture --test-threads=1`.
#![allow(clippy::unwrap_used)]

use e2e::{TestLab, lab, lab_with_certificates, skipped, volume};
use lab::exec::run_async;
use lab::kubelet::{Claim, Kubelet};
use lab::postgres::Postgres;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::process::Command;

const PATIENCE: Duration = Duration::from_secs(60);
const ROUND: Duration = Duration::from_secs(15);
/// Of each file of the second measurement, and how many live at a time.
const FILE: usize = 256 << 10;
const FILES: usize = 64;

async fn mounted(lab: &TestLab, parameter: (&str, &str)) -> PathBuf {
    let mut kubelet = Kubelet::new(&lab.layout, lab.controller_node);
    if parameter == ("encrypted", "true") {
        kubelet = kubelet.with_secret(&[("passphrase", "a passphrase for tests")]);
    }
    let (key, value) = parameter;
    let claim = Claim {
        name: format!("{key}-{value}"),
        size: 1 << 30,
        fs_type: "ext4".into(),
        parameters: [(key.to_owned(), value.to_owned())].into(),
        node: 1,
    };
    let volume = kubelet.create_volume(&claim).await.unwrap();
    kubelet.mount(1, &volume, "ext4", PATIENCE).await.unwrap()
}

/// Transactions a second.
async fn transactions(lab: &TestLab, volume: &Path) -> f64 {
    let mut postgres = Postgres::new(&lab.layout, 1, volume).unwrap();
    let fresh = !volume.join("pgdata").exists();
    if fresh {
        postgres.init().await.unwrap();
    }
    postgres.start().unwrap();
    postgres.wait_ready(PATIENCE).await.unwrap();
    let pgbench = async |arguments: &[&str]| {
        let mut pgbench = postgres.local_tool("pgbench");
        pgbench.args(arguments);
        run_async(pgbench).await.unwrap()
    };
    if fresh {
        pgbench(&["-i", "-q", "-s", "10"]).await;
    }
    let seconds = ROUND.as_secs().to_string();
    let said = pgbench(&["-n", "-c", "4", "-T", &seconds]).await;
    postgres.stop().unwrap();
    let tps = said.lines().find_map(|line| line.strip_prefix("tps = ")).unwrap();
    tps.split(' ').next().unwrap().parse().unwrap()
}

/// Files a second.
fn files(volume: &Path) -> f64 {
    let directory = volume.join("scratch");
    fs::create_dir_all(&directory).unwrap();
    let (begun, content) = (Instant::now(), vec![7; FILE]);
    let mut count = 0;
    while begun.elapsed() < ROUND {
        fs::write(directory.join((count % FILES).to_string()), &content).unwrap();
        if count >= FILES / 2 {
            let _ = fs::remove_file(directory.join(((count - FILES / 2) % FILES).to_string()));
        }
        count += 1;
    }
    fs::remove_dir_all(directory).unwrap();
    count as f64 / begun.elapsed().as_secs_f64()
}

/// Writes of 4 KiB a second, 32 at a time, to a device.
async fn writes(device: &str) -> f64 {
    let mut fio = Command::new("fio");
    fio.args(["--name=w", "--rw=randwrite", "--bs=4k", "--iodepth=32", "--ioengine=libaio"]);
    fio.args(["--direct=1", "--time_based", "--size=512m", "--output-format=json"]);
    fio.arg(format!("--runtime={}", ROUND.as_secs())).arg(format!("--filename={device}"));
    let said: serde_json::Value = serde_json::from_str(&run_async(fio).await.unwrap()).unwrap();
    said["jobs"][0]["write"]["iops"].as_f64().unwrap()
}

/// How many rounds are wanted, or a word that `test` is skipped.
fn rounds(test: &str) -> Option<u32> {
    let rounds = std::env::var("HOLDFAST_ROUNDS").ok().and_then(|rounds| rounds.parse().ok());
    if rounds.is_none() {
        skipped(test, "made by hand (HOLDFAST_ROUNDS=8)");
    }
    rounds
}

fn conclude(what: &str, mut ratios: Vec<f64>) {
    ratios.sort_by(f64::total_cmp);
    let (least, most) = (ratios[0], ratios[ratios.len() - 1]);
    println!("{what}: median ratio {:.2} ({least:.2} to {most:.2})", ratios[ratios.len() / 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_speak_tls_against_plain_text() {
    let Some(rounds) = rounds("nodes_that_speak_tls_against_plain_text") else { return };
    let mut ratios = [Vec::new(), Vec::new()];
    println!("| round | transactions/s, TLS | plain | 4 KiB writes/s, TLS | plain |");
    for round in 0..rounds {
        let mut found = [[0.0; 2]; 2];
        for turn in 0..2 {
            let which = (turn + round as usize) % 2;
            let lab = lab_with_certificates(which == 0).await.unwrap();
            found[0][which] = transactions(&lab, &mounted(&lab, ("sync_seconds", "1")).await).await;
            let raw = volume(&lab, "raw", 512 << 20).await.unwrap().volume_id;
            let device = lab.local_client(1).unwrap().attach_volume(&raw, "").await.unwrap().device;
            // The first write to each place costs more.
            writes(&device).await;
            found[1][which] = writes(&device).await;
        }
        let [[a, b], [c, d]] = found;
        println!("| {round} | {a:.0} | {b:.0} | {c:.0} | {d:.0} |");
        for (ratios, [with, without]) in ratios.iter_mut().zip(found) {
            ratios.push(with / without);
        }
    }
    let [transactions, writes] = ratios;
    conclude("transactions", transactions);
    conclude("4 KiB writes", writes);
}

#[tokio::test(flavor = "multi_thread")]
async fn syncing_every_second_against_never() {
    let Some(rounds) = rounds("syncing_every_second_against_never") else { return };
    let lab = lab(3).await.unwrap();
    let volumes =
        [mounted(&lab, ("sync_seconds", "1")).await, mounted(&lab, ("sync_seconds", "0")).await];
    let mut ratios = [Vec::new(), Vec::new()];
    println!("| round | transactions/s, 1 s | never | files/s, 1 s | never |");
    for round in 0..rounds {
        let mut found = [[0.0; 2]; 2];
        // Who is first changes: disks have moods.
        for turn in 0..2 {
            let which = (turn + round as usize) % 2;
            found[0][which] = transactions(&lab, &volumes[which]).await;
            let volume = volumes[which].clone();
            found[1][which] = tokio::task::spawn_blocking(move || files(&volume)).await.unwrap();
        }
        let [[a, b], [c, d]] = found;
        println!("| {round} | {a:.0} | {b:.0} | {c:.0} | {d:.0} |");
        for (ratios, [with, without]) in ratios.iter_mut().zip(found) {
            ratios.push(with / without);
        }
    }
    let [transactions, files] = ratios;
    conclude("transactions", transactions);
    conclude("files", files);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_encrypted_volume_against_a_plain_one() {
    let Some(rounds) = rounds("an_encrypted_volume_against_a_plain_one") else { return };
    let lab = lab(3).await.unwrap();
    let volumes =
        [mounted(&lab, ("encrypted", "true")).await, mounted(&lab, ("encrypted", "false")).await];
    let mut ratios = Vec::new();
    println!("| round | transactions/s, encrypted | plain |");
    for round in 0..rounds as usize {
        let mut found = [0.0; 2];
        for which in [round % 2, 1 - round % 2] {
            found[which] = transactions(&lab, &volumes[which]).await;
        }
        let [with, without] = found;
        println!("| {round} | {with:.0} | {without:.0} |");
        ratios.push(with / without);
    }
    conclude("transactions", ratios);
}
