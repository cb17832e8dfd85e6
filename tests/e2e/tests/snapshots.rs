//! Snapshots of a database under load are crash-consistent on every replica (R26).

use client::api::NodeState;
use e2e::{TIMEOUT, TestLab, eventually, in_sync, lab};
use lab::daemons::REPLICATOR;
use lab::kubelet::{Claim, Kubelet};
use lab::postgres::Postgres;
use nix::sys::signal::Signal;
use proto::csi::group_controller_client::GroupControllerClient;
use proto::csi::{CreateVolumeGroupSnapshotRequest, DeleteVolumeGroupSnapshotRequest, Volume};
use std::collections::HashMap;
use std::os::unix::fs::symlink;
use std::time::Duration;
use tokio::time::sleep;

const SIZE: u64 = 512 << 20;

fn claim(name: &str) -> Claim {
    Claim {
        name: name.into(),
        size: SIZE,
        fs_type: "ext4".into(),
        parameters: HashMap::from([("repl".into(), "2".into())]),
        node: 1,
    }
}

/// Mounts `volume` on `node` and returns a PostgreSQL server for it, not yet started.
async fn serve(lab: &TestLab, kubelet: &Kubelet, node: u64, volume: &Volume) -> Postgres {
    let target = kubelet.mount(node, volume, "ext4", TIMEOUT).await.unwrap();
    Postgres::new(&lab.layout, node, &target).unwrap()
}

/// Counts the pgbench transactions in the database and checks that each is complete. A transaction
/// changes three balances by the same amount and records that amount in one row.
async fn transactions(postgres: &Postgres) -> i64 {
    let client = postgres.connect().await.unwrap();
    let sums = "SELECT (SELECT sum(abalance) FROM pgbench_accounts)::bigint,
        (SELECT sum(tbalance) FROM pgbench_tellers)::bigint,
        (SELECT sum(bbalance) FROM pgbench_branches)::bigint,
        (SELECT coalesce(sum(delta), 0) FROM pgbench_history)::bigint,
        (SELECT count(*) FROM pgbench_history)::bigint";
    let row = client.query_one(sums, &[]).await.unwrap();
    let [accounts, tellers, branches, history, count] =
        [0, 1, 2, 3, 4].map(|at| row.get::<_, i64>(at));
    assert_eq!((accounts, tellers, branches), (history, history, history));
    count
}

async fn committed(postgres: &Postgres) -> i64 {
    let client = postgres.connect().await.unwrap();
    let count = "SELECT count(*)::bigint FROM pgbench_history";
    client.query_one(count, &[]).await.unwrap().get(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_under_load_is_consistent_on_every_replica() {
    let lab = lab(3).await.unwrap();
    let kubelet = Kubelet::new(&lab.layout, lab.controller_node);
    let volume = kubelet.create_volume(&claim("written")).await.unwrap();
    let mut postgres = serve(&lab, &kubelet, 1, &volume).await;
    postgres.init().await.unwrap();
    postgres.start().unwrap();
    postgres.wait_ready(TIMEOUT).await.unwrap();
    let mut init = postgres.local_tool("pgbench");
    init.args(["--initialize", "--quiet", "--scale=1"]);
    lab::exec::run_async(init).await.unwrap();
    let mut pgbench = postgres.local_tool("pgbench");
    pgbench.args(["--no-vacuum", "--client=4", "--jobs=2", "--time=15", "--failures-detailed"]);
    let load = tokio::spawn(lab::exec::run_async(pgbench));
    eventually("transactions", || async { Ok(committed(&postgres).await > 100) }).await.unwrap();

    // Record the number of commits before and after each snapshot.
    let mut taken = Vec::new();
    let replicas = lab.client(1).unwrap().get_volume(&volume.volume_id).await.unwrap().replicas;
    let other = replicas.iter().find(|replica| replica.node != 1).unwrap().node;
    for number in 0..3 {
        let away = number == 2;
        if away {
            // The stopped replica must receive this snapshot before it rejoins the ISR.
            lab.signal(other, REPLICATOR, Signal::SIGKILL, Some(TIMEOUT)).unwrap();
        }
        let before = committed(&postgres).await;
        let name = format!("moment-{number}");
        let id = kubelet.snapshot(&volume.volume_id, &name, TIMEOUT).await.unwrap();
        taken.push((id, before, committed(&postgres).await));
        if away {
            lab.start(other).unwrap();
            lab.wait_ready([other]).await.unwrap();
        }
        sleep(Duration::from_secs(1)).await;
    }
    let output = load.await.unwrap().unwrap();
    assert!(output.contains("number of failed transactions: 0 "), "{output}");
    in_sync(&lab, 1, &volume.volume_id).await.unwrap();
    postgres.stop().unwrap();
    kubelet.unmount(1, &volume, TIMEOUT).await.unwrap();

    // Restore without the source volume, and restore the last snapshot from the replica that was
    // stopped.
    kubelet.delete_volume(&volume.volume_id).await.unwrap();
    for (number, (snapshot, before, after)) in taken.iter().enumerate() {
        if number == 2 {
            lab.crash(1).unwrap();
            let away = || async {
                let cluster = lab.client(2)?.get_cluster().await?;
                Ok(cluster
                    .nodes
                    .iter()
                    .any(|node| node.node == 1 && node.state() == NodeState::Down))
            };
            eventually("node 1 is down", away).await.unwrap();
        }
        let restored = Claim { node: 3, ..claim(&format!("restored-{number}")) };
        let restored = kubelet.restore(&restored, snapshot, TIMEOUT).await.unwrap();
        let mut postgres = serve(&lab, &kubelet, 3, &restored).await;
        postgres.start().unwrap();
        postgres.wait_ready(TIMEOUT).await.unwrap();
        let count = transactions(&postgres).await;
        assert!((*before..=*after).contains(&count), "{before} <= {count} <= {after}");
        postgres.amcheck().await.unwrap();
        postgres.stop().unwrap();
        postgres.verify_checksums().await.unwrap();
        kubelet.unmount(3, &restored, TIMEOUT).await.unwrap();
    }
}

fn pgbench(
    postgres: &Postgres,
    arguments: &str,
) -> tokio::task::JoinHandle<anyhow::Result<String>> {
    let mut command = postgres.local_tool("pgbench");
    command.args(arguments.split(' '));
    tokio::spawn(lab::exec::run_async(command))
}

/// With a log that is older than the data, PostgreSQL starts and the sums agree. `pg_amcheck` sees the
/// damage only until the lost transaction ids are used again, and the sums show it only afterwards.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn group_snapshot_of_data_and_log_under_load_is_consistent() {
    let lab = lab(3).await.unwrap();
    let kubelet = Kubelet::new(&lab.layout, lab.controller_node);
    let data = kubelet.create_volume(&claim("data")).await.unwrap();
    let wal = kubelet.create_volume(&claim("wal")).await.unwrap();
    let link =
        |node, data: &Volume| lab.layout.target_path(node, &data.volume_id).join("pgdata/pg_wal");
    let mut postgres = serve(&lab, &kubelet, 1, &data).await;
    postgres.init().await.unwrap();
    let log = kubelet.mount(1, &wal, "ext4", TIMEOUT).await.unwrap().join("pg_wal");
    lab::exec::run("mv", &[link(1, &data).to_str().unwrap(), log.to_str().unwrap()]).unwrap();
    symlink(log, link(1, &data)).unwrap();
    // So few buffers that changed pages reach the data volume all the time.
    std::fs::write(link(1, &data).with_file_name("postgresql.auto.conf"), "shared_buffers = 1MB")
        .unwrap();
    postgres.start().unwrap();
    postgres.wait_ready(TIMEOUT).await.unwrap();
    pgbench(&postgres, "--initialize --quiet --scale=1").await.unwrap().unwrap();
    // Installs the extension, so that the check after the restore needs no transaction id.
    postgres.amcheck().await.unwrap();
    let load = pgbench(&postgres, "--no-vacuum --client=4 --time=600");
    eventually("transactions", || async { Ok(committed(&postgres).await > 500) }).await.unwrap();

    let socket = lab.layout.controller_socket(lab.controller_node);
    let mut csi = GroupControllerClient::new(lab::rpc::unix(&socket).await.unwrap());
    let source_volume_ids = vec![data.volume_id.clone(), wal.volume_id.clone()];
    let request = CreateVolumeGroupSnapshotRequest {
        name: "both".into(),
        source_volume_ids,
        ..Default::default()
    };
    let before = committed(&postgres).await;
    let group = csi
        .create_volume_group_snapshot(request)
        .await
        .unwrap()
        .into_inner()
        .group_snapshot
        .unwrap();
    assert!(group.ready_to_use && !load.is_finished());
    postgres.stop().unwrap();
    load.await.unwrap().unwrap_err();

    let restore = async |volume: &Volume| {
        let id = &group
            .snapshots
            .iter()
            .find(|snapshot| snapshot.source_volume_id == volume.volume_id)
            .unwrap()
            .snapshot_id;
        kubelet.restore(&claim(id), id, TIMEOUT).await.unwrap()
    };
    let data = restore(&data).await;
    let wal = restore(&wal).await;
    let mut postgres = serve(&lab, &kubelet, 3, &data).await;
    let log = kubelet.mount(3, &wal, "ext4", TIMEOUT).await.unwrap().join("pg_wal");
    std::fs::remove_file(link(3, &data)).unwrap();
    symlink(log, link(3, &data)).unwrap();
    postgres.start().unwrap();
    postgres.wait_ready(TIMEOUT).await.unwrap();
    postgres.amcheck().await.unwrap();
    let restored = transactions(&postgres).await;
    assert!(restored >= before, "{restored} of {before}");
    pgbench(&postgres, "--no-vacuum --client=4 --transactions=250").await.unwrap().unwrap();
    assert_eq!(transactions(&postgres).await, restored + 1000);
    postgres.stop().unwrap();

    let snapshot_ids = vec![group.snapshots[0].snapshot_id.clone()];
    let partial = DeleteVolumeGroupSnapshotRequest {
        group_snapshot_id: group.group_snapshot_id,
        snapshot_ids,
        ..Default::default()
    };
    assert_eq!(
        csi.delete_volume_group_snapshot(partial).await.unwrap_err().code(),
        tonic::Code::InvalidArgument
    );
    let holdfast = |args: &str| e2e::holdfast(&lab, &Vec::from_iter(args.split(' ')));
    let again = holdfast("snapshot create both --volume wal --volume data").unwrap();
    assert!(
        group.snapshots.iter().all(|snapshot| again.contains(&snapshot.snapshot_id)),
        "{again}"
    );
    assert!(
        format!("{:#}", holdfast("snapshot delete both.wal").unwrap_err()).contains("--group both")
    );
    holdfast("snapshot delete --group both").unwrap();
    assert!(!holdfast("snapshot list").unwrap().contains("both"));
}
