//! Measures the pause of a move beside that of a copy by hand. It prints ratios, and asserts only the data.

use super::support::{Claim, HOLDFAST, LOCAL, LocalVolume, application, try_move};
use kubernetes::fixture::{Fixture, Namespace};
use kubernetes::stateful_set::StatefulSet;
use kubernetes::{TIMEOUT, poll};
use std::process::Command;

/// 5 GiB in 1,000 files.
const FILL: &str = "cd /data && head -c 5369000 /dev/urandom >seed && for n in $(seq 1000); do cp --reflink=never seed $n; done; sync -f .";
/// Each of these changes 1 % of the bytes.
const TEN_FILES: &str = "for n in $(seq 10); do head -c 5369000 /dev/urandom >/data/$n; done";
const ALL_FILES: &str = "for n in $(seq 1000); do dd if=/dev/urandom of=/data/$n bs=53690 seek=$((n % 99)) count=1 conv=notrunc status=none; done";
/// The application makes its changes just before it stops, so all of them are copied during the pause.
const ON_STOP: &str =
    "bash /data/change; cksum /data/7 >/data/checksum; date +%s.%N >/data/stopped";
const ON_START: &str = "date +%s.%N >/tmp/started";

#[test]
#[ignore = "only in `make prove`"]
fn pause_beside_a_copy_by_hand() {
    let Some(cluster) = Fixture::with_fault("pause_beside_a_copy_by_hand", "in") else { return };
    let _old = LocalVolume::new(&cluster, "e2e-move-pause", "6Gi", "ReadWriteOnce");
    let namespace = Namespace::new(&cluster, "holdfast-e2e-pause").unwrap();
    let claim = Claim { class: LOCAL, size: "6Gi", ..Claim::SMALL };
    let set = application(&cluster, &namespace, "files", claim, [ON_START, ON_STOP]);
    set.exec(0, &["bash", "-c", FILL]).unwrap();

    let mut pauses = Vec::new();
    for (what, change) in [("10 files change", TEN_FILES), ("all files change", ALL_FILES)] {
        set.exec(0, &["bash", "-c", "echo \"$0\" >/data/change", change]).unwrap();
        try_move(&cluster, &namespace, &format!("--to {HOLDFAST}")).unwrap();
        pauses.push((what, pause(set)));
        let claim = cluster.get(&["pvc", "data-files-0", "-n", &namespace.name]).unwrap();
        try_move(&cluster, &namespace, "--undo").unwrap();
        let delete = r#"--patch={"spec": {"persistentVolumeReclaimPolicy": "Delete"}}"#;
        cluster
            .kubectl(&["patch", "pv", claim["spec"]["volumeName"].as_str().unwrap(), delete])
            .unwrap();
    }

    let job = include_str!("by-hand.yaml").replace("debian:stable-slim", &cluster.postgres);
    let programs = cluster.program().parent().unwrap().display();
    let mut steps = Command::new("bash");
    steps
        .args(["-c", include_str!("by-hand.sh")])
        .env("JOB", job)
        .env("NAMESPACE", &namespace.name);
    steps.env("PATH", format!("{programs}:{}", std::env::var("PATH").unwrap()));
    assert!(steps.status().unwrap().success());
    let by_hand = pause(set);
    for (what, pause) in pauses {
        println!("{what}: {pause:.1} s, {:.2} of the {by_hand:.1} s by hand", pause / by_hand);
    }
}

/// The seconds between the last stop and start of the application, whose last changes must have arrived.
fn pause(set: StatefulSet<'_>) -> f64 {
    let times =
        poll(TIMEOUT, || set.exec(0, &["cat", "/data/stopped", "/tmp/started"]).ok()).unwrap();
    set.exec(0, &["bash", "-c", "cksum /data/7 | cmp - /data/checksum"]).unwrap();
    let (stopped, started) = times.split_once('\n').unwrap();
    started.parse::<f64>().unwrap() - stopped.parse::<f64>().unwrap()
}
