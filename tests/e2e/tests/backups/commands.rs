//! The commands of docs/tasks/backups on each kind of target, and what they refuse.

use super::support::{MIB, S3, Site};
use client::api::create_volume_request::Source;
use client::api::{CreateVolumeRequest, RestoreBegin};
use client::credentials::{Credentials, Registrar, Subject, enrolment};
use serde_json::json;
use std::os::unix::process::ExitStatusExt as _;

const WITHOUT_HOLDFAST: &str = "Write the backup into an image";

fn round_trip(site: &Site) {
    site.documented("Create, restore and prune backups", 0);
    let first = site.checksum("db");
    assert_eq!(site.checksum("db-copy"), first);
    site.sh("holdfast volume delete db-copy");
    site.write(8, 2);
    assert_eq!(site.backup("create db")[0]["read_bytes"], 2 * MIB);
    assert_eq!(site.restored(site.backup("list db")[0]["id"].as_str().unwrap()), first);
    assert_eq!(site.backup("prune --keep-last 1 --yes").len(), 1);
    site.documented(WITHOUT_HOLDFAST, 0);
    site.sh("restic check --read-data; cmp db.img $DB");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn s3_servers_store_backups_that_restic_restores() {
    let mut site = Site::new(32).await;
    site.write(0, 20);
    let servers = [
        ("seaweedfs", S3),
        ("rclone", "s3:http://127.0.0.1:9000/backups/other"),
        ("minio", "s3:http://127.0.0.1:9000/backups"),
    ];
    for (kind, target) in servers {
        let server = site.sh(&format!("s3-server {kind} {kind}"));
        site.use_target(target);
        site.refused(
            "holdfast backup create db --target http://127.0.0.1:9000/typo",
            "target: the bucket",
        );
        site.refused(
            "AWS_SECRET_ACCESS_KEY=wrong holdfast backup create db",
            "AWS_SECRET_ACCESS_KEY: ",
        );
        site.refused("env -u AWS_ACCESS_KEY_ID holdfast backup create db", "AWS_ACCESS_KEY_ID: ");
        let probed = site.sh("holdfast --json backup check --access");
        assert_eq!(probed, r#"{"append_only":false,"has_repository":false,"versioned":false}"#);
        round_trip(&site);
        site.refused("holdfast backup probe --key-file <(echo wrong)", "key: ");
        site.kill_server(&server);
    }
    site.refused("holdfast backup probe", "Connection refused");
    site.sh("cd minio/certs; openssl req -x509 -newkey rsa:2048 -nodes -keyout private.key -out public.crt -subj /CN=s3 \
             -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE; s3-server minio ..");
    site.use_target("s3:https://127.0.0.1:9000/backups");
    site.sh("env | grep ^AWS_ >s3.env; AWS_ACCESS_KEY_ID= holdfast backup check --s3-credentials s3.env --ca-file minio/certs/public.crt");
    site.refused("holdfast backup probe", "CA_CERTIFICATE: ");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_is_checked_repaired_and_shared_with_restic() {
    let site = Site::new(32).await;
    site.write(0, 20);
    assert!(site.sh("holdfast status || true").contains("no backup: db"));
    site.refused("holdfast backup create typo", "no volume");
    site.refused("holdfast backup create db --key-file /dev/null", "key: ");
    site.refused("holdfast backup create db --target no/such/folder", "target: ");
    site.sh("[ ! -e target ]");
    round_trip(&site);
    assert!(site.sh("holdfast status || true").contains("backed up: 1 of 1"));

    // As in the image, which has no time zone database.
    let without_zones = site.sh(
        "unshare --mount sh -ec '[ ! -d /usr/share/zoneinfo ] || mount -t tmpfs none /usr/share/zoneinfo
         holdfast backup list' 2>&1",
    );
    assert!(!without_zones.contains("WARN"), "{without_zones}");

    let state = "find target -printf '%p %T@\n'; holdfast --json snapshot list | jq length";
    let before = site.sh(state);
    site.refused("holdfast backup create db --key-file <(echo wrong)", "key: ");
    site.refused("holdfast backup restore db", "never overwrites");
    site.refused("holdfast backup delete db typo --yes", "typo");
    assert!(site.sh(state) == before && before.ends_with("\n1"), "{before}");
    site.sh("mv target unmounted; mkdir target");
    site.refused("holdfast backup create db", "mounted");
    site.sh("rmdir target; mv unmounted target");

    let id = site.backup("list")[0]["id"].as_str().unwrap().to_owned();
    site.sh(
        "printf damage | dd of=$(ls -S target/data/*/* | sed -n 1p) bs=1 seek=1500000 conv=notrunc",
    );
    site.refused("holdfast backup check", &id);
    site.refused("holdfast backup restore db --name copy", "--allow-damage");
    let missing = site.backup("restore db --name copy --allow-damage").remove(0)["missing"].take();
    assert_eq!(missing, json!([{ "offset": missing[0]["offset"], "length": MIB }]));
    site.refused("holdfast volume export copy -o copy.img", "");
    site.refused("holdfast backup check --repair", &id);

    // Both ways return everything but that MiB.
    let lost_mib = missing[0]["offset"].as_u64().unwrap() / MIB;
    site.sh(&format!(
        "cp $DB expected.img; dd if=/dev/zero of=expected.img bs=1M seek={lost_mib} count=1 conv=notrunc
         holdfast volume accept-loss copy; holdfast volume export copy -o - | cmp - expected.img
         holdfast volume delete copy; rm db.img; truncate -s 32M db.img"
    ));
    site.documented("If restic reports damage", 0);
    site.sh("cmp db.img expected.img");

    site.backup("create db");
    assert_eq!(site.restored(&id), site.checksum("db"), "the new backup has healed the old one");
    site.sh("restic check --read-data");

    site.sh("holdfast backup prune --keep-last 1 --yes; restic tag --add checked; holdfast backup check --repair");
    assert_eq!(site.backup("list db").len(), 1);

    let mut running = site.spawn("create db --full --bandwidth-limit 1Ki");
    site.sh("until ls target/locks | grep -qx '[0-9a-f]*'; do ((SECONDS < 300)); sleep 0.1; done
             restic unlock; ls target/locks/*");
    running.kill().unwrap();
    assert_eq!(running.wait().unwrap().signal(), Some(9), "`restic unlock` has not ended it");

    // restic keeps its lock until its input ends.
    site.sh("holdfast backup check --quick; mkfifo input; restic backup --stdin <input & exec 3>input
             until ls target/locks | grep -qx '[0-9a-f]*'; do sleep 0.1; done
             holdfast backup check --quick
             holdfast backup prune 2>prune.log 3>&- & until grep -q waiting prune.log; do kill -0 $!; sleep 0.1; done
             echo foreign >&3; exec 3>&-; wait $!; restic dump --path /stdin latest stdin");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn thin_and_encrypted_volumes_return_in_another_cluster() {
    let site = Site::new(4096).await;
    site.write(1023, 2);
    site.write(4095, 1);
    site.sh("dd if=/dev/zero of=$DB bs=1M count=8 conv=fsync; echo the passphrase of it >passphrase
             seq 9999 >image; truncate -s 4M image; holdfast volume import secret -i image --key-file passphrase --repl 1
             holdfast backup create db secret; holdfast volume export db -o before.img
             holdfast volume detach db; holdfast volume delete db");
    assert_eq!(site.sh("holdfast --json snapshot list"), "[]", "the base goes with its volume");

    let other = e2e::lab(2).await.unwrap();
    let client = other.client(1).unwrap();
    let declined =
        format!("({}; echo no | holdfast backup restore --all)", other.shell_environment());
    site.refused(&declined, "not confirmed");
    assert_eq!(client.get_cluster().await.unwrap().volumes, []);
    site.sh(&format!(
        "{}; echo yes | holdfast backup restore --all; holdfast backup restore --all --yes
         holdfast volume export db -o after.img; qemu-img compare -f raw -F raw before.img after.img
         holdfast volume export secret --key-file passphrase -o - | cmp - image",
        other.shell_environment()
    ));
    assert_eq!(client.find_volume("secret").await.unwrap().repl, 1);
    let pool = other.local_client(1).unwrap().get_statistics().await.unwrap().pools.remove(0);
    assert_eq!(pool.replicas.iter().map(|replica| replica.allocated_bytes).max(), Some(3 * MIB));

    // The first cluster cannot know whether the second was a test, or has taken its place.
    site.sh(&format!("{}; holdfast backup create secret", other.shell_environment()));
    site.refused("holdfast backup restore secret --dry-run", "--cluster");
    let own = site.backup("create secret").remove(0);
    site.sh(&format!("{}; holdfast backup create secret", other.shell_environment()));
    assert_eq!(site.backup("restore secret --dry-run")[0]["cluster"], own["cluster"]);
    site.refused("holdfast backup prune --keep-last 1 --yes", "--cluster");
    // The older backup of this cluster stays with its group.
    assert_eq!(
        site.backup(&format!("prune --keep-last 1 --yes --cluster {}", own["cluster"])).len(),
        0
    );
    for target in ["target", "unused"] {
        let status =
            site.sh(&format!("holdfast backup download --claim a/b --target {target} || echo $?"));
        assert_eq!(status, client::backup::EXIT_NO_BACKUP.to_string());
        let lookup = format!("holdfast backup download --claim a/b --target {target}");
        let absence = site.sh(&format!("{lookup} --absence-file absence && cat absence"));
        assert!(absence.contains("a/b"), "{absence}");
    }

    site.sh(&lab::runbook::block(WITHOUT_HOLDFAST, 0)
        .unwrap()
        .replace("/mnt/backups", "target")
        .replace("host db", "host secret"));
    site.documented("Decrypt the image of an encrypted volume", 0);
    site.sh("cmp plain.img image");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn restore_selects_by_time_and_keeps_groups_together() {
    let site = Site::new(8).await;
    site.sh("holdfast volume create wal --size 8Mi");
    let [first, second] = [(); 2].map(|()| site.backup("create db wal"));
    let time = site.sh("holdfast backup list db | awk 'NR == 2 { print $3 }'");
    assert_eq!(
        site.backup(&format!("restore db --dry-run --before {time}"))[0]["unix_ms"],
        first[0]["unix_ms"]
    );

    let warnings = || site.sh("holdfast backup restore db --dry-run 2>&1 >/dev/null");
    assert_eq!(warnings(), "");
    site.backup(&format!(
        "delete {} --yes",
        second.iter().find(|backup| backup["volume"] == "wal").unwrap()["id"]
    ));
    assert!(warnings().contains("name them all"));
    let alone = site.backup("create db").remove(0);
    assert_eq!(site.backup("restore db --dry-run")[0]["id"], alone["id"]);
    let chosen = site.backup("restore db wal --dry-run");
    assert_eq!([&chosen[0]["sequence"], &chosen[1]["sequence"]], [&first[0]["sequence"]; 2]);
    site.backup(&format!("delete {} --yes", site.backup("list db")[2]["id"]));
    assert_eq!(site.backup("prune --keep-last 1 --yes").len(), 0);
    let chosen = site.backup("restore --all --dry-run");
    assert_eq!(
        Vec::from_iter(chosen.iter().map(|backup| &backup["unix_ms"])),
        [&first[0]["unix_ms"]; 2]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mover_can_do_only_its_own_work() {
    let site = Site::new(8).await;
    site.write(0, 1);
    let client = site.lab.client(1).unwrap();
    let layout = &site.lab.layout;
    let db = client.find_volume("db").await.unwrap().volume_id;
    let snapshot = client.create_snapshot("now", &db).await.unwrap().snapshot_id;
    let enrol = |subject, name| {
        enrolment::join_locally(&Registrar::at(&layout.ca()), subject, &layout.dir.join(name))
            .unwrap();
        format!("holdfast --endpoints {} --credentials {name}", layout.control_address(1))
    };
    let mover = enrol(Subject::Mover, "mover.pem");
    site.sh(&format!("{mover} backup upload {snapshot} --init"));
    site.refused(&format!("{mover} snapshot delete now"), "PermissionDenied");
    let volumes = [db.clone()];
    let group = client.create_group_snapshot("group", &volumes).await.unwrap();
    let bound = enrol(Subject::GroupMover(group.group_id.parse().unwrap()), "bound.pem");
    // This backup is incremental, and its base is outside the group.
    site.sh(&format!("{bound} backup upload {}", group.snapshots[0].snapshot_id));
    site.refused(&format!("{bound} backup upload {snapshot}"), "may not read snapshot");
    let credentials = Credentials::follow(&layout.dir.join("bound.pem")).unwrap();
    let bound = site.lab.client(1).unwrap().with_credentials(Some(credentials));
    let read =
        client::api::ReadSnapshotRequest { snapshot_id: snapshot.clone(), ..Default::default() };
    let list =
        client::api::ListRangesRequest { snapshot_id: snapshot.clone(), ..Default::default() };
    for error in [bound.read_snapshot(&read).await.err(), bound.list_ranges(list).await.err()] {
        assert!(error.unwrap().message().contains("may not read snapshot"));
    }
    let restorer = enrol(Subject::Restorer(db.parse().unwrap()), "restorer.pem");
    site.refused(&format!("{restorer} backup upload {snapshot}"), "PermissionDenied");

    let source = Some(Source::SourceBackupBytes(0));
    let request = CreateVolumeRequest {
        name: "other".into(),
        size_bytes: MIB,
        repl: 1,
        source,
        ..Default::default()
    };
    let other = client.create_volume(request).await.unwrap().volume_id;
    let file = layout.dir.join("restorer.pem");
    let address = layout.control_address(1).to_string();
    let attempts = async move {
        let client =
            client::Client::new([address])?.with_credentials(Some(Credentials::follow(&file)?));
        assert!(client.get_volume(&other).await.unwrap_err().message().contains("may not use"));
        for (volume_id, words) in [(other, "PermissionDenied"), (db, "awaits its restore")] {
            let error = client
                .restore_volume(&RestoreBegin {
                    volume_id,
                    backup: "1".into(),
                    ..Default::default()
                })
                .await
                .unwrap_err();
            assert!(error.message().contains(words), "{error}");
        }
        Ok(())
    };
    e2e::in_namespace(&layout.hub(), || tokio::runtime::Runtime::new()?.block_on(attempts))
        .unwrap();
}
