//! PostgreSQL sees a pause but no error when the daemon of its volume is upgraded or killed (R14).

use e2e::{TIMEOUT, differing_blocks, in_sync, lab, unused_dir};
use lab::clock::seconds_between;
use lab::demo::load::transactions;
use lab::kubelet::{Claim, Kubelet};
use lab::postgres::Postgres;
use nix::sys::signal::Signal;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::sleep;

/// How long pgbench runs. The restarts normally take less.
const LOAD: Duration = Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread")]
async fn postgres_sees_a_pause_and_no_error_when_its_daemon_is_upgraded_or_killed() {
    let lab = lab(3).await.unwrap();
    let kubelet = Kubelet::new(&lab.layout, lab.controller_node);
    let claim = Claim {
        name: "pvc-upgraded".into(),
        size: 1 << 30,
        fs_type: "ext4".into(),
        parameters: HashMap::from([("repl".into(), "2".into())]),
        node: 1,
    };
    let volume = kubelet.create_volume(&claim).await.unwrap();
    let id = volume.volume_id.clone();
    let target = kubelet.mount(1, &volume, "ext4", TIMEOUT).await.unwrap();
    let mut postgres = Postgres::new(&lab.layout, 1, &target).unwrap();
    postgres.init().await.unwrap();
    postgres.start().unwrap();
    postgres.wait_ready(TIMEOUT).await.unwrap();
    let mut init = postgres.local_tool("pgbench");
    init.args(["--initialize", "--quiet", "--scale=5"]);
    lab::exec::run_async(init).await.unwrap();

    let logs = unused_dir();
    std::fs::create_dir(&logs).unwrap();
    let mut pgbench = postgres.local_tool("pgbench");
    pgbench
        .args(["--no-vacuum", "--client=4", "--jobs=2", "--log", "--failures-detailed"])
        .arg(format!("--time={}", LOAD.as_secs()))
        .arg(format!("--log-prefix={}", logs.join("pgbench").display()));
    // The postgres user writes the log.
    std::fs::set_permissions(&logs, std::os::unix::fs::PermissionsExt::from_mode(0o777)).unwrap();
    let load = tokio::spawn(lab::exec::run_async(pgbench));
    sleep(Duration::from_secs(2)).await;
    let mut restarts = Vec::new();
    for signal in [Signal::SIGTERM, Signal::SIGKILL, Signal::SIGTERM, Signal::SIGKILL] {
        restarts.push((signal, lab::clock::now()));
        e2e::restart_replicator(&lab, 1, signal).await.unwrap();
        in_sync(&lab, 1, &id).await.unwrap();
        sleep(Duration::from_secs(2)).await;
    }
    let output = load.await.unwrap().unwrap();
    let times = transactions(&logs, &["pgbench"]).unwrap();
    std::fs::remove_dir_all(&logs).unwrap();
    assert!(output.contains("number of failed transactions: 0 "), "{output}");
    assert!(times.last() > Some(&restarts[0].1), "no transaction after the first restart");
    let stalls = |begin, end| {
        let during = times.windows(2).filter(move |pair| pair[1] >= begin && pair[0] < end);
        during.map(|pair| seconds_between(pair[0], pair[1])).fold(0.0, f64::max)
    };
    for (number, (signal, at)) in restarts.iter().enumerate() {
        let end = restarts.get(number + 1).map_or(at.after(LOAD), |(_, next)| *next);
        let stall: f64 = stalls(*at, end);
        println!("{signal}: longest time without a transaction {:.0} ms", stall * 1000.0);
    }
    postgres.amcheck().await.unwrap();
    postgres.stop().unwrap();
    postgres.verify_checksums().await.unwrap();
    let log = std::fs::read_to_string(postgres.log()).unwrap();
    let bad = |line: &&str| ["PANIC", "could not", "Input/output"].iter().any(|w| line.contains(w));
    assert_eq!(log.lines().find(bad), None);
    let engine = lab.local_client(1).unwrap();
    assert_eq!(differing_blocks(&lab, 1, &engine, &id, 2).await.unwrap(), 0);
    kubelet.unmount(1, &volume, TIMEOUT).await.unwrap();
}
