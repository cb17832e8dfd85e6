//! Recovery commands that are killed halfway, and repeated.

use super::support::{create, healthy, read, status_says, use_file, write};
use e2e::{lab_with_pools, restart_replicator};
use lab::{Lab, daemons};
use nix::sys::signal::Signal;
use std::fs::File;
use std::process::{Command, Stdio};
use std::time::Duration;

const POOL_BYTES: u64 = 256 << 20;

/// Runs `holdfast LINE --yes` again and again, and kills it a little later each time, until it
/// succeeds or says `done`. `make prove` also kills the replicator of `node`, which does the work.
async fn interrupt(lab: &Lab, node: u64, line: &str, done: &str) {
    let daemon_too = kit::part(1).is_none();
    let mut delay = Duration::from_millis(5);
    while delay < e2e::TIMEOUT {
        let mut command = Command::new(lab.programs.join(daemons::HOLDFAST));
        command.args(line.split(' ')).arg("--yes").envs(lab.variables());
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        tokio::time::sleep(delay).await;
        child.kill().unwrap();
        let output = child.wait_with_output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        if let Some(code) = output.status.code() {
            return assert!(code == 0 || error.contains(done), "{line}, after {delay:?}: {error}");
        }
        if daemon_too {
            restart_replicator(lab, node, Signal::SIGKILL).await.unwrap();
        }
        delay = delay.mul_f32(1.2);
    }
    panic!("{line} never ends");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn salvage_adoption_deletion_and_disk_replacement_can_be_killed_and_repeated() {
    let lab = lab_with_pools(3, POOL_BYTES).await.unwrap();
    let volumes = [create(&lab, "db", &[1, 2]).await, create(&lab, "logs", &[1, 2]).await];
    let client = lab.client(3).unwrap();
    for (byte, then_gone) in [(1, 2), (2, 1)] {
        for volume in &volumes {
            write(&lab, 3, volume, byte).await;
            client.detach_volume(volume).await.unwrap();
        }
        lab.kill(then_gone).unwrap();
    }
    lab.start(2).unwrap();
    lab.wait_ready([2, 3]).await.unwrap();
    status_says(&lab, "holdfast volume salvage").await;
    interrupt(&lab, 2, "volume salvage db", "needs no salvage").await;
    interrupt(&lab, 2, "volume salvage logs", "needs no salvage").await;

    lab.start(1).unwrap();
    lab.wait_ready([1]).await.unwrap();
    status_says(&lab, "holdfast orphan list").await;
    interrupt(&lab, 1, "orphan adopt db --name newer", "no orphan").await;
    interrupt(&lab, 1, "orphan delete logs", "no orphan").await;
    let newer = client.find_volume("newer").await.unwrap().volume_id;
    for (volume, byte) in [(&volumes[0], 1), (&volumes[1], 1), (&newer, 2)] {
        assert_eq!(read(&lab, 3, volume).await, byte);
    }
    healthy(&lab).await;

    let path = lab.layout.node_dir(2).join("new-disk");
    File::create(&path).unwrap().set_len(POOL_BYTES).unwrap();
    use_file(&lab, 2, &path);
    lab.start(2).unwrap();
    status_says(&lab, "the disk of n2 is blank").await;
    interrupt(&lab, 2, "node replace-disk n2", "the pool of n2 works").await;
    healthy(&lab).await;
    client.detach_volume(&volumes[0]).await.unwrap();
    assert_eq!(read(&lab, 2, &volumes[0]).await, 1);
}
