//! The server's memory, and a node that has too little.

use super::support::{lab, lab_with, mounted};
use lab::Plan;
use lab::shares::{Workload, sh};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn server_stays_below_60_mb_with_many_files_and_large_transfers() {
    let Some(lab) = lab().await else { return };
    let share = mounted(&lab, "shared", "ext4").await;
    let create = format!(
        "cd {}/export; mkdir many; cd many; seq 10000 | xargs touch",
        share.server_dir(1).display()
    );
    sh(&lab, 1, &create).await.unwrap();
    let work = async |node| {
        let script = format!(
            "find many -type f | wc -l
             dd if=/dev/zero of=large-{node} bs=1M count=96 conv=fsync status=none
             dd if=large-{node} iflag=nocache count=0 status=none
             dd if=large-{node} of=/dev/null bs=1M status=none"
        );
        assert_eq!(share.sh(node, &script).await.unwrap(), "10000\n");
    };
    tokio::join!(work(1), work(2));
    let reads = "awk '$1 == \"READ:\" { print $2; exit }' /proc/self/mountstats";
    let reads: u32 = share.sh(2, reads).await.unwrap().trim().parse().unwrap();
    assert!((96..2 * 96).contains(&reads), "{reads} requests for 96 MiB");
    let peak = share.ganesha_memory(1).await.unwrap();
    println!("Ganesha's peak: {} MB", peak / 1_000_000);
    assert!(peak <= 60_000_000);
}

/// To free the client's dirty pages, the kernel needs the relay, Ganesha and the replicator, which
/// all need memory themselves.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn client_on_the_server_writes_twice_the_memory_of_its_node() {
    let Some(lab) = lab_with(|plan| Plan { machine_mib: Some(256), ..plan }).await else { return };
    let share = mounted(&lab, "shared", "ext4").await;
    let workload = Workload::start(&share, &[1, 2]).await.unwrap();
    let write =
        "grep MemAvailable /proc/meminfo; dd if=/dev/zero of=large bs=1M count=512 conv=fsync";
    share.sh(1, "touch large").await.unwrap();
    let writer = share.start(1, write).unwrap();
    // The speed depends on the host, so each step has a timeout of its own.
    let file = share.server_dir(1).join("export/large");
    for mib in (64..=512).step_by(64) {
        let bytes = mib << 20;
        let arrived = format!("until [ $(stat -c %s {file:?}) -ge {bytes} ]; do sleep 2; done");
        sh(&lab, 1, &arrived).await.unwrap_or_else(|error| panic!("{error:#}{}", writer.output()));
        println!("{mib} MiB have reached the server");
    }
    println!("{}", writer.wait(e2e::TIMEOUT).await.unwrap());
    workload.wait_for_progress().await.unwrap();
    workload.finish().await.unwrap();
    assert_eq!(sh(&lab, 1, "grep oom_kill /proc/vmstat").await.unwrap(), "oom_kill 0\n");
}
