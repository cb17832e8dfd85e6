//! Changes that an NFS server must make durable before it replies, since no `fsync` of a client does.

use super::support::{lab, lab_with, mounted};
use futures::future::try_join_all;
use lab::Plan;
use lab::shares::sh;

/// A name, a command, and the test of its effect.
const OPERATIONS: [(&str, &str, &str); 10] = [
    ("create", ": >>new", "-f new"),
    ("mkdir", "mkdir new", "-d new"),
    ("rename", "mv old new", "-f new -a ! -e old"),
    ("unlink", "rm old", "! -e old"),
    ("truncate", "truncate -s 0 old", "-f old -a ! -s old"),
    ("chmod", "chmod +x old", "-x old"),
    ("chown", "chown 1 old", "-f old -a ! -O old"),
    ("open-truncate", ": >old", "-f old -a ! -s old"),
    ("link", "ln old new", "-f new"),
    ("symlink", "ln -s old new", "-L new"),
];

/// Each operation has a volume of its own, because syncing one would also save those before it.
async fn operations_survive_a_power_cut(fs_type: &'static str) {
    let large = |plan| Plan { machine_mib: Some(1024), pool_bytes: 12 << 30, ..plan };
    let Some(lab) = lab_with(large).await else { return };
    let mut shares = Vec::new();
    let mut changes = String::new();
    let mut controls = "mkdir".to_owned();
    for (name, command, _) in OPERATIONS {
        let share = mounted(&lab, name, fs_type).await;
        share.sh(2, "echo data >old; sync old").await.unwrap();
        changes += &format!("cd {}; {command}\n", share.path(2).display());
        controls += &format!(" {}/export/control", share.server_dir(1).display());
        shares.push(share);
    }
    try_join_all(shares.iter().map(|share| share.wait_healthy())).await.unwrap();
    sh(&lab, 2, &changes).await.unwrap();
    sh(&lab, 1, &controls).await.unwrap();
    lab.kill(1).unwrap();

    for (share, (name, _, effect)) in shares.iter().zip(OPERATIONS) {
        share.fence(&[1]).await.unwrap();
        assert_eq!(share.server().await.unwrap(), 2);
        // The client's cache would hide a loss.
        let check = format!("cd {}/export; ls; test {effect}", share.server_dir(2).display());
        let files = sh(&lab, 2, &check).await.unwrap();
        // The journal's own commit just before the cut saves the control too.
        println!("{name} survived; the unsynced control was lost: {}", !files.contains("control"));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn acknowledged_operations_survive_a_power_cut_on_ext4() {
    operations_survive_a_power_cut("ext4").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn acknowledged_operations_survive_a_power_cut_on_xfs() {
    operations_survive_a_power_cut("xfs").await;
}

/// WAL mode cannot work across nodes, so docs/reference/shared-volumes.md advises this one.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn sqlite_with_a_rollback_journal_keeps_the_rows_of_both_nodes() {
    let Some(lab) = lab().await else { return };
    let share = mounted(&lab, "sqlite", "ext4").await;
    share.sh(1, "sqlite3 db 'create table rows (value)'").await.unwrap();
    let insert =
        "seq -f 'insert into rows values (%g);' 100 | sqlite3 -bail -cmd '.timeout 170000' db";
    tokio::try_join!(share.sh(1, insert), share.sh(2, insert)).unwrap();
    let check = "sqlite3 db 'select count(*) from rows; pragma integrity_check'";
    assert_eq!(share.sh(2, check).await.unwrap(), "200\nok\n");
}
