//! Encrypted volumes store no plain text. Every operation works with the passphrase and fails
//! without it.

use super::fixture::holdfast;
use e2e::{
    Stamper, TIMEOUT, TestLab, differing_blocks, eventually, in_sync, lab_with_pools, volume,
};
use lab::exec::run;
use lab::kubelet::{Claim, Kubelet};
use nix::sys::signal::Signal;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};

const FIRST: &str = "the first passphrase";
const SECOND: &str = "the second passphrase";
/// 16 bytes.
const TEXT: &str = "plaintext canary";
const MIB: usize = 1 << 20;

fn write(path: &Path, bytes: &[u8]) {
    let mut file = File::create(path).unwrap();
    file.write_all(bytes).and_then(|()| file.sync_all()).unwrap();
}

#[track_caller]
fn refused<T: core::fmt::Debug>(result: anyhow::Result<T>, why: &str) {
    let output = format!("{:#}", result.unwrap_err());
    assert!(output.contains(why), "{output}");
}

/// Counts the in-memory key files that the fd store of node 1 holds.
fn kept_keys(lab: &TestLab) -> usize {
    let fd_stores = lab.processes(1, "fd-store").unwrap();
    let open = fd_stores
        .iter()
        .flat_map(|process| fs::read_dir(format!("/proc/{}/fd", process.pid)))
        .flatten();
    let files = open.flatten().flat_map(|entry| fs::read_link(entry.path()));
    files.filter(|file| file.to_string_lossy().contains("holdfast-key")).count()
}

async fn wait_for_progress(stamper: &Stamper) {
    let before = stamper.writes();
    eventually("writes", async || Ok(stamper.writes() > before + 64)).await.unwrap();
}

/// Uses the CLI and a raw device.
async fn sectors_restart_expansion_and_clone(lab: &TestLab) {
    let [first, second] = [FIRST, SECOND].map(|text| {
        let file = lab.layout.dir.join(text.replace(' ', "-"));
        fs::write(&file, format!("{text}\n")).unwrap();
        file.display().to_string()
    });
    let command = |words: &str| {
        let words = words.replace("FIRST", &first).replace("SECOND", &second);
        holdfast(lab, &format!("--on 1 volume {words}"))
    };
    let attach = |words: &str| {
        let attached = command(&format!("attach {words}")).unwrap();
        assert_eq!(attached["encrypted"], true);
        PathBuf::from(attached["device"].as_str().unwrap())
    };
    let created = command("create raw --size 2MiB --prefer 1,2 --key-file FIRST").unwrap();
    refused(command("attach raw"), "no passphrase");
    refused(command("attach raw --key-file SECOND"), "passphrase is wrong");
    refused(command("change-key raw --key-file SECOND"), "passphrase is wrong");
    assert_eq!(command("get raw").unwrap()["epoch"], 0, "the volume was never attached");

    let device = attach("raw --key-file FIRST");
    let stamper = Stamper::in_sector(3, &device, 64).unwrap();
    wait_for_progress(&stamper).await;
    let piped = format!(
        "{}\ncat {second} {first} | holdfast volume change-key {} --key-file - --previous-key-file -",
        lab.shell_environment(),
        created["volume_id"]
    );
    run("sh", &["-c", &piped]).unwrap();
    // A repeat changes nothing.
    let changed = command("change-key raw --key-file SECOND --previous-key-file FIRST").unwrap();
    assert_eq!(changed["key_generation"], 2);
    e2e::restart_replicator(lab, 1, Signal::SIGKILL).await.unwrap();
    lab.wait_ready(1..=3).await.unwrap();
    wait_for_progress(&stamper).await;
    let stamped = stamper.stop().unwrap();
    assert_eq!(stamped.error, None);
    stamped.check(&device).unwrap();

    let mut wanted = TEXT.repeat(MIB / TEXT.len()).into_bytes();
    write(&device, &wanted);
    for (how, offset, length) in [("-f", 8192, 65536), ("-fz", 512, 1024), ("-fz", 99 * 1024, 8192)]
    {
        let range = [offset, length].map(|bytes: usize| bytes.to_string());
        run("blkdiscard", &[how, "-o", &range[0], "-l", &range[1], &device.to_string_lossy()])
            .unwrap();
        wanted[offset..offset + length].fill(0);
    }
    command("expand raw --size 3MiB").unwrap();
    wanted.resize(3 * MIB, 0);
    assert!(fs::read(&device).unwrap() == wanted);
    assert_eq!(kept_keys(lab), 1);
    command("detach raw").unwrap();
    assert_eq!(kept_keys(lab), 0);
    refused(command("attach raw --key-file FIRST"), "passphrase is wrong");

    refused(command("create clone --from-volume raw"), "the same as the source");
    command("create clone --from-volume raw --key-file SECOND").unwrap();
    command("delete raw").unwrap();
    assert!(fs::read(attach("clone --key-file SECOND")).unwrap() == wanted);
    command("detach clone").unwrap();
}

/// Uses CSI and a filesystem.
async fn failover_resync_and_a_restore(lab: &TestLab) {
    let without = Kubelet::new(&lab.layout, lab.controller_node);
    let first = without.with_secret(&[("passphrase", FIRST)]);
    let second = without.with_secret(&[("passphrase", SECOND)]);
    let both = without.with_secret(&[("passphrase", SECOND), ("previousPassphrase", FIRST)]);
    let claim = |name: &str| Claim {
        name: name.into(),
        size: 16 << 20,
        fs_type: "ext4".into(),
        parameters: [("encrypted".into(), "true".into())].into(),
        node: 1,
    };
    let created = without.create_volume(&claim("files")).await.unwrap();
    let id = &created.volume_id;
    refused(without.stage_once(1, &created, "ext4").await, "no passphrase");
    let text = TEXT.repeat(1000).into_bytes();
    write(&first.mount(1, &created, "ext4", TIMEOUT).await.unwrap().join("before"), &text);
    let snapshot = without.snapshot(id, "then", TIMEOUT).await.unwrap();

    in_sync(lab, 2, id).await.unwrap();
    lab.cut(1).unwrap();
    let moved = first.mount(2, &created, "ext4", TIMEOUT).await.unwrap();
    assert!(fs::read(moved.join("before")).unwrap() == text);
    write(&moved.join("after"), &text);
    lab.heal(1).unwrap();
    first.unmount(1, &created, TIMEOUT).await.unwrap();
    assert_eq!(differing_blocks(lab, 2, &lab.local_client(2).unwrap(), id, 2).await.unwrap(), 0);
    first.unmount(2, &created, TIMEOUT).await.unwrap();

    without.delete_volume(id).await.unwrap();
    let restored = without.restore(&claim("restored"), &snapshot, TIMEOUT).await.unwrap();
    refused(second.stage_once(3, &restored, "ext4").await, "passphrase is wrong");
    let back = both.mount(3, &restored, "ext4", TIMEOUT).await.unwrap();
    assert!(fs::read(back.join("before")).unwrap() == text && !back.join("after").exists());
    both.unmount(3, &restored, TIMEOUT).await.unwrap();
    refused(first.stage_once(3, &restored, "ext4").await, "passphrase is wrong");
}

#[tokio::test(flavor = "multi_thread")]
async fn encrypted_volume_supports_all_operations_and_stores_no_plain_text() {
    let lab = lab_with_pools(3, 256 << 20).await.unwrap();
    sectors_restart_expansion_and_clone(&lab).await;
    failover_resync_and_a_restore(&lab).await;

    let is_readable = |node| {
        let places = [lab.layout.pool_file(node), lab.layout.data_dir(node).join("meta")];
        let mut grep = std::process::Command::new("grep");
        grep.env("LC_ALL", "C").args(["-rqF", "-e", TEXT, "-e", FIRST, "-e", SECOND]);
        grep.args(places).status().unwrap().success()
    };
    assert_eq!([1, 2, 3].map(is_readable), [false; 3]);

    // An unencrypted volume rejects a passphrase, and the same search does find its text.
    let plain = volume(&lab, "plain", 1 << 20).await.unwrap();
    let node = lab.local_client(1).unwrap();
    let given = client::api::Passphrases { current: FIRST.into(), previous: Vec::new() };
    let attached = node.attach_volume_waiting(&plain.volume_id, "", TIMEOUT, Some(given)).await;
    refused(attached.map_err(Into::into), "is not encrypted");
    write(node.attach_volume(&plain.volume_id, "").await.unwrap().device.as_ref(), TEXT.as_bytes());
    assert!(plain.replicas.iter().any(|replica| is_readable(replica.node)));
}
