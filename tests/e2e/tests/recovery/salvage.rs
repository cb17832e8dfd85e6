//! Salvage after the last in-sync replica is gone, and data that the metadata do not know.

use super::support::{SIZE, copy, create, healthy, read, runbook, status_says, write};
use e2e::{differing_blocks, eventually, holdfast, in_sync, lab};
use lab::Lab;
use serde_json::Value;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;

const SALVAGE: &str = "Continue from the older replica";

fn run(lab: &Lab, line: &str) -> String {
    holdfast(lab, &line.split(' ').collect::<Vec<_>>()).unwrap()
}

fn refused(lab: &Lab, line: &str) -> String {
    format!("{:#}", holdfast(lab, &line.split(' ').collect::<Vec<_>>()).unwrap_err())
}

async fn id_of(lab: &Lab, name: &str) -> String {
    lab.client(3).unwrap().get_volume_by_name(name).await.unwrap().volume_id
}

/// Attaches an encrypted volume on `node`.
async fn unlock(lab: &Lab, node: u64, name: &str) -> File {
    let client = lab.client(node).unwrap();
    let id = id_of(lab, name).await;
    run(
        lab,
        &format!("volume attach {name} --on {node} --key-file {}/key", lab.layout.dir.display()),
    );
    let device = client.get_attachment(&id).await.unwrap().device;
    File::options().read(true).write(true).open(device).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn salvaged_volume_continues_and_its_newer_replica_returns_as_an_orphan() {
    let lab = lab(3).await.unwrap();
    let db = create(&lab, "db", &[1, 2]).await;
    let logs = create(&lab, "logs", &[1, 2]).await;
    let key = lab.layout.dir.join("key");
    fs::write(&key, "a passphrase that is long enough").unwrap();
    run(
        &lab,
        &format!("volume create vault --size 16Mi --prefer 1,2 --key-file {}", key.display()),
    );
    let vault = unlock(&lab, 1, "vault").await;
    vault.write_all_at(b"secret", 0).unwrap();
    vault.sync_all().unwrap();
    drop(vault);
    run(&lab, "volume detach vault");
    write(&lab, 1, &db, 1).await;
    write(&lab, 1, &logs, 1).await;
    run(&lab, "snapshot create early --volume db");
    assert!(refused(&lab, "volume salvage db --yes").contains("needs no salvage"));

    // Node 2 misses writes and a snapshot, and returns only after node 1 is gone.
    lab.kill(2).unwrap();
    status_says(&lab, "is down").await;
    write(&lab, 1, &db, 2).await;
    write(&lab, 1, &logs, 2).await;
    drop(unlock(&lab, 1, "vault").await);
    run(&lab, "snapshot create late --volume db");
    lab.crash(1).unwrap();
    lab.start(2).unwrap();
    lab.wait_ready([2, 3]).await.unwrap();
    status_says(&lab, "holdfast volume salvage").await;
    assert!(run(&lab, "why volume/db").contains("holdfast volume salvage db"));
    assert!(refused(&lab, "volume salvage db").contains("not confirmed"));
    assert!(refused(&lab, "volume salvage db --from 3 --yes").contains("has no data"));

    let printed = runbook(&lab, SALVAGE, 0);
    for text in ["was in sync until", "snapshots will be lost: late.", "was salvaged"] {
        assert!(printed.contains(text), "{printed}");
    }
    assert!(refused(&lab, "volume salvage db --yes").contains("needs no salvage"));
    run(&lab, "volume salvage logs --yes --user ann");
    run(&lab, "volume salvage vault --yes");
    let client = lab.client(2).unwrap();
    let events = client.last_events(100, &logs).await.unwrap();
    assert!(events.iter().any(|event| event.message.starts_with("ann ")), "{events:?}");
    assert_eq!((read(&lab, 2, &db).await, read(&lab, 2, &logs).await), (1, 1));
    write(&lab, 2, &db, 3).await;
    // From here on, only the pool of node 1 has the name and the key of this volume.
    let vault = id_of(&lab, "vault").await;
    run(&lab, "volume delete vault");

    lab.start(1).unwrap();
    lab.wait_ready([1]).await.unwrap();
    status_says(&lab, "holdfast orphan list").await;
    in_sync(&lab, 2, &db).await.unwrap();
    run(&lab, "replica move db --from 3 --to 1");
    assert_eq!(differing_blocks(&lab, 2, &client, &db, 2).await.unwrap(), 0);
    let orphans = || serde_json::from_str::<Vec<Value>>(&run(&lab, "orphan list --json")).unwrap();
    run(&lab, "orphan delete logs --dry-run");
    assert!(refused(&lab, "orphan adopt db --name logs --yes").contains("no other volume"));
    eventually("three orphans", async || Ok(orphans().len() == 3)).await.unwrap();

    runbook(&lab, "Adopt an orphan", 0);
    runbook(&lab, "Delete an orphan", 0);
    run(&lab, "orphan adopt vault --yes");
    assert_eq!(orphans().len(), 0);
    assert_eq!(read(&lab, 3, &id_of(&lab, "db-newer").await).await, 2);
    assert_eq!(read(&lab, 2, &db).await, 3);
    for (snapshot, byte) in [("early", 1), ("late", 2)] {
        run(&lab, &format!("volume create {snapshot} --from-snapshot {snapshot}"));
        assert_eq!(read(&lab, 3, &id_of(&lab, snapshot).await).await, byte);
    }
    assert_eq!(id_of(&lab, "vault").await, vault);
    let mut secret = [0; 6];
    unlock(&lab, 3, "vault").await.read_exact_at(&mut secret, 0).unwrap();
    assert_eq!(&secret, b"secret");
    healthy(&lab).await;
}

/// Two machines are rolled back whole, so they form a quorum that knows less than the third pool.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn pool_that_is_ahead_of_a_working_quorum_loses_nothing() {
    let lab = e2e::lab_with_pools(3, 256 << 20).await.unwrap();
    let db = create(&lab, "db", &[3]).await;
    let disks =
        [1, 2].map(|node| [lab.layout.data_dir(node).join("meta"), lab.layout.pool_file(node)]);
    (1..=2).for_each(|node| lab.crash(node).unwrap());
    disks.iter().flatten().for_each(|disk| copy(disk, &disk.with_extension("image")));
    (1..=2).for_each(|node| lab.start(node).unwrap());
    lab.wait_ready(1..=3).await.unwrap();
    let later = create(&lab, "later", &[3]).await;
    write(&lab, 3, &later, 3).await;
    write(&lab, 3, &db, 1).await;
    run(&lab, "snapshot create monday --volume db");
    run(&lab, "snapshot create tuesday --volume db");
    run(&lab, "volume expand db --size 128Mi");
    write(&lab, 3, &db, 2).await;

    (1..=3).for_each(|node| lab.crash(node).unwrap());
    disks.iter().flatten().for_each(|disk| copy(&disk.with_extension("image"), disk));
    (1..=2).for_each(|node| lab.start(node).unwrap());
    lab.wait_ready(1..=2).await.unwrap();
    lab.start(3).unwrap();
    status_says(&lab, "a replica of later, snapshot monday of db, snapshot tuesday of db").await;
    // Node 3 reports its orphans and its larger replica independently.
    let expanded = async || Ok(lab.client(1)?.get_volume(&db).await?.size_bytes == 2 * SIZE);
    e2e::eventually("the volume has its replica's size", expanded).await.unwrap();
    run(&lab, "orphan adopt later --yes");
    run(&lab, "orphan adopt monday --yes");
    run(&lab, "orphan delete tuesday --yes");
    healthy(&lab).await;
    assert_eq!((read(&lab, 1, &db).await, read(&lab, 1, &later).await), (2, 3));
    run(&lab, "volume create restored --from-snapshot monday");
    assert_eq!(read(&lab, 1, &id_of(&lab, "restored").await).await, 1);
}
