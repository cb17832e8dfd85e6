//! A node whose metadata disk is full, and whose reserve is used up.

use client::api::{CreateVolumeRequest, NodeState};
use e2e::{TestLab, eventually, lab};
use lab::daemons::REPLICATOR;
use lab::exec::run;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use tonic::Code;

/// Moves the data directory of a stopped node to a small filesystem.
fn on_small_filesystem(lab: &TestLab, node: u64) {
    let data = lab.layout.data_dir(node);
    let aside = data.with_extension("aside");
    let data = data.to_str().unwrap();
    let aside = aside.to_str().unwrap();
    fs::rename(data, aside).unwrap();
    fs::create_dir(data).unwrap();
    run("mount", &["-t", "tmpfs", "-o", "size=16m", "tmpfs", data]).unwrap();
    run("cp", &["-a", "--no-target-directory", aside, data]).unwrap();
}

fn fill(file: &Path) {
    let mut file = File::create(file).unwrap();
    // Smaller writes use up the last bytes.
    for chunk in [&[1; 65_536][..], &[1; 512], &[1]] {
        while file.write_all(chunk).is_ok() {}
    }
}

/// The daemon must exit. A half-working daemon would keep its sockets open and make clients hang.
#[tokio::test(flavor = "multi_thread")]
async fn a_daemon_that_cannot_write_its_log_exits_and_recovers_with_free_space() {
    let lab = lab(3).await.unwrap();
    lab.kill(3).unwrap();
    on_small_filesystem(&lab, 3);
    lab.start(3).unwrap();
    lab.wait_ready([3]).await.unwrap();
    let stuffing = lab.layout.data_dir(3).join("stuffing");
    // Take away the reserve, and nearly all of the space that the log has allocated ahead.
    let meta = lab.layout.data_dir(3).join("meta");
    let log = meta.join("raft.wal");
    let reserve = meta.join("reserve");
    eventually("a file has replaced the reserve", async || {
        let _ = fs::remove_dir_all(&reserve);
        Ok(File::create(&reserve).is_ok())
    })
    .await
    .unwrap();
    let end = (log.metadata().unwrap().len() + (16 << 10)).to_string();
    run("fallocate", &["--punch-hole", "-o", &end, "-l", "8M", log.to_str().unwrap()]).unwrap();
    fill(&stuffing);

    let client = lab.client(1).unwrap().with_deadline(e2e::TIMEOUT);
    let mut tried = 0;
    let mut created = 0;
    eventually("the daemon exits", async || {
        tried += 1;
        let name = format!("v{tried}");
        let request =
            CreateVolumeRequest { name, size_bytes: 1 << 20, repl: 2, ..Default::default() };
        match client.create_volume(request).await {
            Ok(_) => created += 1,
            // A create that placed a replica on that node is aborted. Later ones go elsewhere.
            Err(error) if error.code() == Code::ResourceExhausted => {}
            Err(error) => return Err(error.into()),
        }
        Ok(lab.processes(3, REPLICATOR)?.is_empty())
    })
    .await
    .unwrap();

    fs::remove_file(&stuffing).unwrap();
    lab.start(3).unwrap();
    lab.wait_ready([3]).await.unwrap();
    let third = lab.local_client(3).unwrap();
    eventually("the node is up", || async {
        let cluster = lab.client(1)?.get_cluster().await?;
        Ok(third.get_node().await?.ready
            && cluster.nodes.iter().all(|node| node.state() == NodeState::Up))
    })
    .await
    .unwrap();
    eventually("exactly the created volumes exist", async || {
        Ok(client.list_volumes(0, "").await?.volumes.len() == created)
    })
    .await
    .unwrap();
}
