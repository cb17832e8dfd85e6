//! The kernel's NBD driver under user-mode Linux: a filesystem, PostgreSQL, and daemon restarts
//! under load on /dev/nbdN.

use client::Client;
use client::api::{Attachment, CreateVolumeRequest, Passphrases};
use e2e::{TestLab, differing_blocks, eventually, lab_with_machines, skipped, unused_dir, volume};
use lab::daemons::REPLICATOR;
use lab::machine::Job;
use nix::sys::signal::Signal;
use std::path::PathBuf;
use std::time::Duration;
use tonic::Code;

/// The node that runs under user-mode Linux.
const NODE: u64 = 2;
const SIZE: u64 = 512 << 20;
/// Ends a script that hangs. User-mode Linux is slow, so this is generous.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(400);
/// On a busy host, a restart in the machine can take longer than the default of 30 s.
const LONG_GRACE: &str = "device_grace_seconds = 400";

/// Starts a lab with node 2 under user-mode Linux, or reports the test as skipped.
async fn lab_or_skip(test: &str) -> Option<TestLab> {
    if let Some(missing) = lab::machine::missing() {
        skipped(test, &missing);
        return None;
    }
    Some(lab_with_machines(3, [NODE]).await.unwrap())
}

async fn run(lab: &TestLab, script: &str) -> String {
    Job::start(&lab.layout, NODE, script).unwrap().wait(SCRIPT_TIMEOUT).await.unwrap()
}

async fn attach(client: &Client, id: &str, frontend: &str) -> Attachment {
    eventually("attached", || async { Ok(client.attach_volume(id, frontend).await.is_ok()) })
        .await
        .unwrap();
    client.get_attachment(id).await.unwrap()
}

/// A script that sends `signal` to the replicator, and ends when init has started the next one.
fn replace_replicator(signal: &str) -> String {
    format!(
        "old=$(pidof replicator); kill -{signal} $old\n\
         until new=$(pidof replicator) && [ \"$new\" != \"$old\" ]; do sleep 0.1; done"
    )
}

/// Adds a setting to the replicator in the machine and restarts it.
async fn configure(lab: &TestLab, setting: &str) {
    let config = lab::daemons::config_file(&lab.layout, NODE);
    let text = std::fs::read_to_string(&config).unwrap();
    std::fs::write(&config, format!("{setting}\n{text}")).unwrap();
    run(lab, &replace_replicator("TERM")).await;
    lab.wait_ready([NODE]).await.unwrap();
}

/// Stops the replicator in the machine, whose init restarts it. Returns when the new process serves
/// the device.
async fn restart(lab: &TestLab, client: &Client, id: &str, signal: &str) {
    let epoch = client.get_attachment(id).await.unwrap().epoch;
    // The machine is slow, and a killed node that is silent for 3 s is fenced. Pause the other
    // nodes meanwhile.
    let others: &[u64] = if signal == "KILL" { &[1, 3] } else { &[] };
    for &node in others {
        lab.signal(node, REPLICATOR, Signal::SIGSTOP, None).unwrap();
    }
    let again = replace_replicator(signal);
    let ended = Job::start(&lab.layout, NODE, &again).unwrap().wait(SCRIPT_TIMEOUT).await;
    let second = client.clone().with_deadline(Duration::from_secs(1));
    eventually("node 2 is up", || async { Ok(second.get_node().await.is_ok()) }).await.unwrap();
    for &node in others {
        lab.signal(node, REPLICATOR, Signal::SIGCONT, None).unwrap();
    }
    ended.unwrap();
    eventually("the device is taken over", || async {
        let attachment = client.get_attachment(id).await;
        Ok(attachment.is_ok_and(|now| now.epoch > epoch && !now.failed))
    })
    .await
    .unwrap();
}

/// Shell prelude: `as PROGRAM` runs a PostgreSQL tool as its user, against the server in
/// `/run/volume`.
const POSTGRES: &str = r#"
cd /
bin=$(ls -d /usr/lib/postgresql/*/bin | sort -V | tail -n 1)
as() { program=$1; shift; setpriv --reuid=postgres --regid=postgres --init-groups -- "$bin/$program" "$@"; }
export PGHOST=/run/volume PGUSER=postgres PGDATABASE=postgres
"#;

fn postgres(script: &str) -> String {
    format!("{POSTGRES}{script}")
}

/// Creates a database with pgbench's tables on the host, which is faster.
fn database() -> PathBuf {
    let directory = unused_dir();
    let script = r#"
        mkdir "$1"
        chown postgres "$1"
        as initdb --no-sync --data-checksums --auth=trust --locale=C --wal-segsize=1 -D "$1" >/dev/null
        cat >>"$1/postgresql.conf" <<END
listen_addresses = ''
unix_socket_directories = '/run/volume'
shared_buffers = 32MB
dynamic_shared_memory_type = mmap
END
        as pg_ctl -D "$1" -o "-k $1" -l "$1/log" -w start >/dev/null
        PGHOST="$1" as pgbench -q -i -s 1 2>/dev/null
        as pg_ctl -D "$1" -w -m fast stop >/dev/null
    "#;
    let name = directory.display().to_string();
    lab::exec::run("sh", &["-euc", &postgres(script), "sh", &name]).unwrap();
    directory
}

const NO_ERRORS: &str = r#"
! dmesg | grep -E "I/O error|EXT4-fs error|Aborting journal"
"#;

#[tokio::test(flavor = "multi_thread")]
async fn postgres_on_the_kernels_nbd_outlives_kill_and_upgrade_of_the_daemon() {
    let name = "postgres_on_the_kernels_nbd_outlives_kill_and_upgrade_of_the_daemon";
    let Some(lab) = lab_or_skip(name).await else { return };
    let client = lab.local_client(NODE).unwrap();
    configure(&lab, LONG_GRACE).await;
    let id = volume(&lab, "database", SIZE).await.unwrap().volume_id;
    let attached = attach(&client, &id, "kernel-nbd").await;
    let device = &attached.device;
    assert_eq!((device.as_str(), attached.frontend.as_str()), ("/dev/nbd0", "kernel-nbd"));
    run(&lab, &format!("mkfs.ext4 -q {device}; mkdir /run/volume; mount {device} /run/volume"))
        .await;
    // A filesystem is safe only if the device advertises its write cache and FUA.
    let properties = "cd /sys/block/nbd0/queue; cat logical_block_size write_cache fua";
    assert_eq!(run(&lab, properties).await, "512\nwrite back\n1\n");
    let created = database();
    let copy = format!(
        "chown postgres /run/volume
         cp -a {} /run/volume/data
         as postgres -D /run/volume/data >/run/postgres.log 2>&1 &
         until as pg_isready -q; do sleep 0.1; done",
        created.display()
    );
    run(&lab, &postgres(&copy)).await;
    std::fs::remove_dir_all(&created).unwrap();

    // Next to the database, fio writes data and verifies it.
    let verified = Job::start(
        &lab.layout,
        NODE,
        "fio --name=verified --directory=/run/volume --size=8M --rw=randwrite --bs=8k --direct=1 \
         --ioengine=psync --fsync=16 --verify=crc32c --verify_fatal=1 --rate_iops=60 \
         --minimal",
    )
    .unwrap();
    let load = postgres("as pgbench -n -c 2 -T 25 -P 1 --failures-detailed");
    let load = Job::start(&lab.layout, NODE, &load).unwrap();
    eventually("transactions", || async { Ok(load.output().matches("progress:").count() > 2) })
        .await
        .unwrap();
    for signal in ["KILL", "TERM"] {
        restart(&lab, &client, &id, signal).await;
    }
    let output = load.wait(SCRIPT_TIMEOUT).await.unwrap();
    println!("{output}");
    assert!(output.contains("number of failed transactions: 0 "), "{output}");
    verified.wait(SCRIPT_TIMEOUT).await.unwrap();
    run(&lab, &postgres(&format!("as pg_amcheck --install-missing\n{NO_ERRORS}"))).await;
    assert_eq!(differing_blocks(&lab, NODE, &client, &id, 2).await.unwrap(), 0);

    // A device in use cannot be detached. After the detach, nothing of it remains.
    assert!(client.detach_volume(&id).await.is_err(), "it is mounted");
    run(&lab, &postgres("as pg_ctl stop -D /run/volume/data -m fast\numount /run/volume")).await;
    client.detach_volume(&id).await.unwrap();
    let left = run(&lab, "ls -d /sys/block/nbd*/pid 2>/dev/null || true; cat /sys/block/nbd0/size");
    assert_eq!(left.await, "0\n");
    run(&lab, NO_ERRORS).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn random_writes_lose_nothing_in_a_restart_and_the_device_expands() {
    let name = "random_writes_lose_nothing_in_a_restart_and_the_device_expands";
    let Some(lab) = lab_or_skip(name).await else { return };
    let client = lab.local_client(NODE).unwrap();
    configure(&lab, LONG_GRACE).await;
    let id = volume(&lab, "wide", SIZE).await.unwrap().volume_id;
    let device = attach(&client, &id, "kernel-nbd").await.device;
    let verified = Job::start(
        &lab.layout,
        NODE,
        &format!(
            "fio --name=verified --filename={device} --size=24M --rw=randwrite --bs=8k --direct=1 \
             --ioengine=libaio --iodepth=16 --rate_iops=200 --verify=crc32c --verify_fatal=1"
        ),
    )
    .unwrap();
    eventually("fio writes", async || Ok(client.get_attachment(&id).await?.writes > 100))
        .await
        .unwrap();
    restart(&lab, &client, &id, "KILL").await;
    verified.wait(SCRIPT_TIMEOUT).await.unwrap();

    lab.client(1).unwrap().expand_volume(&id, 2 * SIZE).await.unwrap();
    assert_eq!(client.resize_device(&id).await.unwrap(), 2 * SIZE);
    let size = run(&lab, &format!("blockdev --getsize64 {device}")).await;
    assert_eq!(size.trim(), (2 * SIZE).to_string());
    assert_eq!(differing_blocks(&lab, NODE, &client, &id, 2).await.unwrap(), 0);

    // A detach must not count as a dead connection.
    let replaced = || {
        let log = lab::daemons::last_lines(&lab.layout, NODE, REPLICATOR, usize::MAX);
        log.matches("replacing a dead connection").count()
    };
    let before = replaced();
    client.detach_volume(&id).await.unwrap();
    attach(&client, &id, "kernel-nbd").await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    client.detach_volume(&id).await.unwrap();
    assert_eq!(replaced(), before);
    run(&lab, NO_ERRORS).await;
}

/// R4: the kernel has failed requests, and a new socket would hide that.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn a_device_that_waited_too_long_for_a_daemon_is_not_served_again() {
    let name = "a_device_that_waited_too_long_for_a_daemon_is_not_served_again";
    let Some(lab) = lab_or_skip(name).await else { return };
    let client = lab.local_client(NODE).unwrap();
    configure(&lab, "device_grace_seconds = 2").await;
    let id = volume(&lab, "late", SIZE).await.unwrap().volume_id;
    let device = attach(&client, &id, "kernel-nbd").await.device;
    // The new daemon starts at once, but without a quorum it cannot resume the volume.
    for node in [1, 3] {
        lab.signal(node, REPLICATOR, Signal::SIGSTOP, None).unwrap();
    }
    let late = format!(
        "kill -KILL $(pidof replicator); sleep 1
         if dd if=/dev/zero of={device} bs=4k count=1 oflag=direct; then exit 1; fi"
    );
    let failed = Job::start(&lab.layout, NODE, &late).unwrap().wait(SCRIPT_TIMEOUT).await;
    for node in [1, 3] {
        lab.signal(node, REPLICATOR, Signal::SIGCONT, None).unwrap();
    }
    failed.unwrap();
    let short_deadline = client.with_deadline(Duration::from_secs(1));
    eventually("the device is removed", || async {
        let asked = short_deadline.get_attachment(&id).await;
        Ok(asked.is_err_and(|error| error.code() == Code::NotFound))
    })
    .await
    .unwrap();
    attach(&client, &id, "kernel-nbd").await;
    client.detach_volume(&id).await.unwrap();
}

/// R14: the kernel keeps the device, and the fd store keeps its key.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn an_encrypted_device_is_served_again_with_its_key_and_never_without() {
    let name = "an_encrypted_device_is_served_again_with_its_key_and_never_without";
    let Some(lab) = lab_or_skip(name).await else { return };
    let client = lab.local_client(NODE).unwrap();
    configure(&lab, LONG_GRACE).await;
    let request = CreateVolumeRequest {
        name: "secret".into(),
        size_bytes: 1 << 20,
        repl: 2,
        encrypted: true,
        ..Default::default()
    };
    let id = lab.client(1).unwrap().create_volume(request).await.unwrap().volume_id;
    let given = Passphrases { current: "a passphrase for tests".into(), previous: Vec::new() };
    let attached =
        client.attach_volume_waiting(&id, "kernel-nbd", SCRIPT_TIMEOUT, Some(given)).await;
    let device = attached.unwrap().device;
    run(&lab, &format!("echo kept | dd of={device} conv=sync oflag=direct")).await;
    restart(&lab, &client, &id, "TERM").await;
    run(&lab, &format!("dd if={device} count=1 iflag=direct | grep -q kept")).await;

    run(&lab, "kill -KILL $(pidof replicator) $(pidof fd-store)").await;
    eventually("the device is removed", async || {
        Ok(client.get_attachment(&id).await.is_err_and(|error| error.code() == Code::NotFound))
    })
    .await
    .unwrap();
}
