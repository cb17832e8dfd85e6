//! What ends the wait of an I/O: its timeout, a fence, an unstage, a kill, or the daemon's exit.

use super::support::Outage::{DisksStall, SwitchOff};
use super::support::{Mounted, cluster, outcome};
use e2e::{TIMEOUT, eventually};
use lab::Lab;
use lab::daemons::{CSI_NODE, REPLICATOR};
use nix::sys::signal::Signal;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// Waits until node 1 reports that the volume's I/O waits.
async fn is_paused(lab: &Lab, mounted: &Mounted) {
    let client = lab.local_client(1).unwrap();
    let paused =
        async || Ok(!client.get_attachment(&mounted.volume.volume_id).await?.paused.is_empty());
    eventually("I/O is paused", paused).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn io_fails_after_the_timeout_of_its_storage_class() {
    let lab = cluster(true).await;
    let limited = Mounted::on(&lab, 1, &[("io_timeout_seconds", "10")]).await;
    let default = Mounted::on(&lab, 2, &[]).await;
    for outage in [SwitchOff, DisksStall] {
        let begun = Instant::now();
        outage.begin(&lab);
        let waiting = default.write("during");
        outcome(limited.write("during")).await.unwrap_err();
        println!("{outage:?}: the write failed after {:.1?}", begun.elapsed());
        assert!(begun.elapsed() > Duration::from_secs(5) && !waiting.is_finished());
        outage.end(&lab);
        outcome(waiting).await.unwrap();
        limited.kubelet.unmount(1, &limited.volume, TIMEOUT).await.unwrap();
        limited.is_intact_on(1).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn io_fails_when_its_node_learns_of_the_fence() {
    let lab = cluster(false).await;
    let mounted = Mounted::on(&lab, 1, &[]).await;
    lab.cut(1).unwrap();
    let waiting = mounted.write("during");
    mounted.is_intact_on(2).await;
    assert!(!waiting.is_finished(), "node 1 cannot know of the fence yet");
    lab.heal(1).unwrap();
    outcome(waiting).await.unwrap_err();
    mounted.kubelet.unmount(1, &mounted.volume, TIMEOUT).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn unstage_ends_the_wait() {
    let lab = cluster(true).await;
    let mounted = Mounted::on(&lab, 1, &[]).await;
    for outage in [SwitchOff, DisksStall] {
        outage.begin(&lab);
        let waiting = mounted.write("during");
        is_paused(&lab, &mounted).await;
        // The write must end during the outage. Recording the detach needs a quorum.
        let ended = async {
            let begun = Instant::now();
            outcome(waiting).await.unwrap_err();
            println!("{outage:?}: the write failed after {:.1?}", begun.elapsed());
            outage.end(&lab);
        };
        let ((), took) = tokio::join!(ended, mounted.kubelet.unmount(1, &mounted.volume, TIMEOUT));
        println!("{outage:?}: unstaged after {:.1?}", took.unwrap());
        mounted.is_intact_on(1).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn the_daemons_exit_while_io_waits() {
    let lab = cluster(false).await;
    let mounted = Mounted::on(&lab, 1, &[]).await;
    SwitchOff.begin(&lab);
    let waiting = mounted.write("during");
    is_paused(&lab, &mounted).await;

    // A node that shuts down sends SIGTERM to all of its processes.
    let programs = [CSI_NODE, REPLICATOR, lab::daemons::FD_STORE];
    let processes = programs.map(|program| lab.processes(1, program).unwrap()).concat();
    let begun = Instant::now();
    processes.iter().for_each(|process| process.signal(Signal::SIGTERM).unwrap());
    let exited = async || Ok(!processes.iter().any(|process| process.is_alive()));
    eventually("the daemons have exited", exited).await.unwrap();
    outcome(waiting).await.unwrap_err();
    println!("the shutdown took {:.1?}", begun.elapsed());

    SwitchOff.end(&lab);
    mounted.is_intact_on(2).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn a_killed_container_exits_while_io_waits() {
    let lab = cluster(false).await;
    let mounted = Mounted::on(&lab, 1, &[]).await;
    // The lab removes this control group, in the hierarchies of cgroup v1 and v2.
    let v1 = Path::new("/sys/fs/cgroup/pids");
    let group = if v1.exists() { v1 } else { v1.parent().unwrap() }.join(lab.layout.group());
    fs::create_dir(&group).unwrap();
    let file = mounted.path.join("file");
    let mut container = Command::new("dd")
        .args(["if=/dev/zero", "bs=1", "oflag=dsync", &format!("of={}", file.display())])
        .spawn()
        .unwrap();
    fs::write(group.join("cgroup.procs"), container.id().to_string()).unwrap();
    let writes = async || Ok(file.metadata().is_ok_and(|file| file.len() > 0));
    eventually("the container writes", writes).await.unwrap();

    SwitchOff.begin(&lab);
    is_paused(&lab, &mounted).await;
    let begun = Instant::now();
    container.kill().unwrap();
    eventually("the container exits", async || Ok(container.try_wait()?.is_some())).await.unwrap();
    assert!(!container.wait().unwrap().success());
    println!("the container exited after {:.1?}", begun.elapsed());
}
