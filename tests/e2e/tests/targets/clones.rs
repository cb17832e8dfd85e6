//! Clones and reverts on real daemons, through the command line.

use super::support::{MIB, output, says};
use e2e::{TIMEOUT, eventually, holdfast, in_sync, lab, lab_with_pools, lab_with_replacement};
use lab::Lab;
use lab::kubelet::{Claim, Kubelet};
use lab::postgres::Postgres;
use serde_json::Value;
use std::fs::File;
use std::os::unix::fs::FileExt as _;

/// Runs `holdfast`, which must succeed.
#[track_caller]
fn run(lab: &Lab, args: &str) -> String {
    holdfast(lab, &Vec::from_iter(args.split(' '))).unwrap()
}

#[track_caller]
fn refused(lab: &Lab, args: &str, words: &str) {
    let error = format!("{:#}", holdfast(lab, &Vec::from_iter(args.split(' '))).unwrap_err());
    assert!(error.contains(words), "{args}: {error}");
}

/// The option that names the passphrase of the test's volumes.
fn key(lab: &Lab) -> String {
    let path = lab.layout.dir.join("passphrase");
    std::fs::write(&path, "the passphrase of all clones").unwrap();
    format!("--key-file {}", path.display())
}

async fn id(lab: &Lab, name: &str) -> String {
    lab.client(3).unwrap().find_volume(name).await.unwrap().volume_id
}

async fn open(lab: &Lab, name: &str) -> File {
    run(lab, &format!("--on 3 volume attach {name} {}", key(lab)));
    let attachment =
        lab.local_client(3).unwrap().get_attachment(&id(lab, name).await).await.unwrap();
    File::options().read(true).write(true).open(attachment.device).unwrap()
}

/// Fills the given mebibytes of a volume with a byte each, and returns those of the first three.
async fn change(lab: &Lab, name: &str, writes: &[(u64, u8)]) -> [u8; 3] {
    let device = open(lab, name).await;
    for (at, byte) in writes {
        device.write_all_at(&vec![*byte; MIB as usize], at * MIB).unwrap();
    }
    device.sync_all().unwrap();
    let found = [0, 1, 2].map(|at| {
        let mut data = vec![0; MIB as usize];
        device.read_exact_at(&mut data, at * MIB).unwrap();
        assert!(data.iter().all(|byte| *byte == data[0]), "{name}: a mixture at {at} MiB");
        data[0]
    });
    drop(device);
    run(lab, &format!("volume detach {name}"));
    found
}

async fn free(lab: &Lab) -> u64 {
    let mut free = 0;
    for node in 1..=lab.nodes {
        free += lab.local_client(node).unwrap().get_node().await.unwrap().pool_free_bytes;
    }
    free
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn encrypted_clones_share_blocks_move_away_and_outlive_their_source() {
    let lab = lab(3).await.unwrap();
    let key = key(&lab);
    let empty = free(&lab).await;
    run(&lab, &format!("volume create a --size 16Mi --prefer 1,2 {key}"));
    change(&lab, "a", &[(0, 1), (1, 1)]).await;
    let before = free(&lab).await;
    run(&lab, &format!("volume create b --from-volume a --size 32Mi {key}"));
    assert_eq!(free(&lab).await, before);
    assert_eq!(change(&lab, "b", &[(1, 2), (30, 2)]).await, [1, 2, 0]);
    assert_eq!(change(&lab, "a", &[(0, 3), (2, 3)]).await, [3, 1, 3]);

    // Node 3 lacks the source, so these are served by the others until their replica there is built.
    run(&lab, &format!("volume create c --from-volume b --repl 3 {key}"));
    assert!(lab.client(1).unwrap().find_volume("c").await.unwrap().degraded);
    run(
        &lab,
        &format!("volume create d --from-volume b --repl 1 --prefer 3 --placement local {key}"),
    );
    for name in ["a", "b"] {
        run(&lab, &format!("volume delete {name}"));
    }
    for (name, count) in [("c", 3), ("d", 1)] {
        open(&lab, name).await;
        let built = async || {
            let replicas = lab.client(1)?.find_volume(name).await?.replicas;
            Ok(replicas.len() == count
                && replicas.iter().any(|replica| replica.node == 3 && replica.in_sync))
        };
        eventually("the replica on node 3 is built", built).await.unwrap();
        run(&lab, &format!("volume detach {name}"));
        assert_eq!(change(&lab, name, &[]).await, [1, 2, 0]);
        run(&lab, &format!("volume delete {name}"));
    }
    eventually("all space is free again", async || Ok(free(&lab).await == empty)).await.unwrap();
}

/// Waits until the volumes have two replicas, both in sync and not on the nodes that are `gone`, and
/// returns the bytes that are used in the pools of the other nodes.
async fn used_without(lab: &Lab, gone: &[u64], names: &[&str], empty: u64) -> u64 {
    for name in names {
        let has_left = async || {
            let replicas = lab.client(3)?.find_volume(name).await?.replicas;
            let staying =
                replicas.iter().filter(|replica| replica.in_sync && !gone.contains(&replica.node));
            Ok(staying.count() == 2)
        };
        eventually(&format!("{name} has left nodes {gone:?}"), has_left).await.unwrap();
    }
    let mut used = 0;
    for node in (1..=lab.nodes).filter(|node| !gone.contains(node)) {
        used += empty - lab.local_client(node).unwrap().get_node().await.unwrap().pool_free_bytes;
    }
    used
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn clones_stay_shared_through_a_drain_and_the_death_of_a_node() {
    let lab = lab_with_replacement(4, 5).await.unwrap();
    let key = key(&lab);
    let empty = free(&lab).await / lab.nodes;
    run(&lab, &format!("volume create a --size 32Mi --prefer 1,2 {key}"));
    change(&lab, "a", &Vec::from_iter((0..24).map(|at| (at, 1)))).await;
    let names = ["a", "b", "c"];
    for name in &names[1..] {
        run(&lab, &format!("volume create {name} --from-volume a {key}"));
    }
    change(&lab, "a", &[(0, 2)]).await;
    change(&lab, "b", &[(1, 3)]).await;
    let before = used_without(&lab, &[], &names, empty).await;

    run(&lab, "node drain n1");
    let drained = used_without(&lab, &[1], &names, empty).await;
    assert!(drained <= before * 12 / 10, "{drained} bytes after the drain, {before} before");
    lab.kill(2).unwrap();
    let rebuilt = used_without(&lab, &[1, 2], &names, empty).await;
    assert!(rebuilt <= before * 12 / 10, "{rebuilt} bytes after the rebuild, {before} before");
    let shown = run(&lab, "space");
    assert_eq!(shown.matches("a, b, c").count(), 2, "{shown}");
    let rows: Value = serde_json::from_str(&run(&lab, "space b --json")).unwrap();
    let bytes = |key: &str| rows[0]["families"][0][key].as_u64().unwrap();
    assert!((24 * MIB..48 * MIB).contains(&bytes("used_bytes")), "{shown}");
    assert!(bytes("full_copies_bytes") >= 3 * 24 * MIB, "{shown}");
    for (name, content) in names.into_iter().zip([[2, 1, 1], [1, 3, 1], [1, 1, 1]]) {
        assert_eq!(change(&lab, name, &[]).await, content);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn revert_can_be_undone_and_reaches_a_replica_that_missed_it() {
    let lab = lab(3).await.unwrap();
    run(&lab, &format!("volume create db --size 16Mi --prefer 1,2 {}", key(&lab)));
    run(&lab, "volume create other --size 16Mi");
    for (name, writes) in [("monday", [(0, 1), (1, 1)]), ("tuesday", [(1, 2), (2, 2)])] {
        change(&lab, "db", &writes).await;
        run(&lab, &format!("snapshot create {name} --volume db"));
    }
    run(&lab, "volume expand db --size 32Mi");
    let device = open(&lab, "db").await;
    refused(&lab, "volume revert db monday", "while it is attached to n3");
    drop(device);
    change(&lab, "db", &[(0, 3)]).await;
    refused(&lab, "volume revert other monday", "of another volume");
    refused(&lab, "volume revert db sunday", "no snapshot");
    refused(&lab, "volume revert db monday --undo-name tuesday", "a name that no snapshot has");
    assert_eq!(output(&lab, "snapshot list").matches("ready").count(), 2);

    let before = free(&lab).await;
    for _retry in 0..2 {
        run(&lab, "volume revert db monday --undo-name wednesday");
    }
    assert_eq!(free(&lab).await, before);
    assert_eq!(change(&lab, "db", &[(2, 4)]).await, [1, 1, 4]);
    refused(&lab, "volume revert db monday --undo-name wednesday", "a name that no snapshot has");
    assert_eq!(change(&lab, "db", &[]).await, [1, 1, 4], "a repeated call does not revert again");
    for (snapshot, content) in [("tuesday", [1, 2, 2]), ("wednesday", [3, 2, 2])] {
        run(&lab, &format!("volume revert db {snapshot}"));
        assert_eq!(change(&lab, "db", &[]).await, content);
    }

    lab.kill(2).unwrap();
    says(&lab, "cluster status", &["n2", "down"]).await;
    run(&lab, "volume revert db monday");
    lab.start(2).unwrap();
    open(&lab, "db").await;
    let db = id(&lab, "db").await;
    let engine = lab.local_client(3).unwrap();
    in_sync(&lab, 1, &db).await.unwrap();
    assert_eq!(e2e::differing_blocks(&lab, 1, &engine, &db, 2).await.unwrap(), 0);
    assert_eq!(change(&lab, "db", &[]).await, [1, 1, 0]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn fifty_clones_of_a_database_start() {
    let lab = lab_with_pools(3, 4096 * MIB).await.unwrap();
    let kubelet = Kubelet::new(&lab.layout, lab.controller_node);
    let parameters = || [("repl".into(), "2".into())].into();
    let claim = |name| Claim {
        name,
        size: 512 * MIB,
        fs_type: "ext4".into(),
        parameters: parameters(),
        node: 1,
    };
    let server = async |volume: &_| {
        Postgres::new(&lab.layout, 1, &kubelet.mount(1, volume, "ext4", TIMEOUT).await.unwrap())
            .unwrap()
    };
    let pgbench = async |postgres: &mut Postgres, args: [&str; 2]| {
        postgres.start().unwrap();
        postgres.wait_ready(TIMEOUT).await.unwrap();
        let mut command = postgres.local_tool("pgbench");
        command.args(args);
        lab::exec::run_async(command).await.unwrap();
    };
    let empty = free(&lab).await;
    let source = kubelet.create_volume(&claim("source".into())).await.unwrap();
    let mut postgres = server(&source).await;
    postgres.init().await.unwrap();
    pgbench(&mut postgres, ["--initialize", "--scale=5"]).await;
    postgres.stop().unwrap();
    let snapshot = kubelet.snapshot(&source.volume_id, "template", TIMEOUT).await.unwrap();
    let before = free(&lab).await;
    // The clones stay mounted. Their servers take turns, because a lab node has one port for PostgreSQL.
    for number in 0..50 {
        let clone =
            kubelet.restore(&claim(format!("clone-{number}")), &snapshot, TIMEOUT).await.unwrap();
        let mut postgres = server(&clone).await;
        pgbench(&mut postgres, ["--no-vacuum", "--transactions=10"]).await;
        let counts = "SELECT (SELECT count(*) FROM pgbench_accounts), (SELECT count(*) FROM pgbench_history)";
        let row = postgres.connect().await.unwrap().query_one(counts, &[]).await.unwrap();
        assert_eq!([row.get::<_, i64>(0), row.get(1)], [500_000, 10]);
        postgres.stop().unwrap();
    }
    let source = empty - before;
    let clone = (before - free(&lab).await) / 50;
    println!("the source takes {} MiB, and each clone {} MiB", source / MIB, clone / MIB);
    assert!(clone < source / 4);
}
