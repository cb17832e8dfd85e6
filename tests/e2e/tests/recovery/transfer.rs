//! `holdfast volume export` and `import`, and the allocation map that NBD clients see.

use super::support::{SIZE, create, healthy, read, runbook, status_says, write};
use client::api::{ExportRequest, export_request::Source, export_response::Part};
use e2e::{eventually, lab};
use lab::Lab;
use lab::exec::run;
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::process::{Child, Command, Stdio};

const MIB: u64 = 1 << 20;

fn shell(lab: &Lab, script: &str) -> Command {
    let mut bash = Command::new("bash");
    let script = format!("{}\n{script}", lab.shell_environment());
    bash.args(["-euo", "pipefail", "-c", &script]).current_dir(&lab.layout.dir);
    bash
}

fn sh(lab: &Lab, script: &str) -> String {
    let output = shell(lab, script).output().unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn refused(lab: &Lab, script: &str, words: &str) {
    let output = shell(lab, script).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains(words), "{script}: {error}");
}

/// The bytes read from all pools, and the bytes allocated in them.
async fn pool_counts(lab: &Lab) -> (u64, u64) {
    let mut read = 0;
    let mut allocated = 0;
    for node in 1..=lab.nodes {
        let pool = lab.local_client(node).unwrap().get_statistics().await.unwrap().pools.remove(0);
        read += pool.io.unwrap().read.unwrap().bytes;
        allocated += pool.replicas.iter().map(|replica| replica.allocated_bytes).sum::<u64>();
    }
    (read, allocated)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_runbook_copies_a_volume_in_use_and_a_snapshot() {
    let lab = lab(3).await.unwrap();
    let db = create(&lab, "db", &[1, 2]).await;
    let client = lab.client(1).unwrap();
    write(&lab, 3, &db, 7).await;
    runbook(&lab, "Copy a volume through an image file", 0);
    let image = lab.layout.dir.join("db.img").metadata().unwrap();
    assert!(image.len() == SIZE && image.blocks() * 512 < 5 * MIB, "{image:?}");
    write(&lab, 3, &db, 8).await;
    runbook(&lab, "Copy a snapshot through a pipe", 0);
    for (name, byte) in [("db-copy", 7), ("db-monday", 8)] {
        let copy = client.find_volume(name).await.unwrap();
        assert_eq!(read(&lab, 1, &copy.volume_id).await, byte);
    }
    refused(&lab, "holdfast volume export db -o db.img", "--force");
    refused(&lab, "holdfast volume import db -i db.img", "never overwrites");
    refused(&lab, "holdfast volume import other -i monday.img.gz", "gzip");
    refused(&lab, "holdfast volume import other -i db.img --size 1Ti --dry-run", "Insufficient");
    refused(&lab, "holdfast volume export db -o - | head -c 1", "Broken pipe");
    eventually("the snapshots of the finished and the broken export are deleted", async || {
        let deleted =
            |line: &&str| line.contains("temporary snapshot") && line.contains("is being deleted");
        Ok(sh(&lab, "holdfast events").lines().filter(deleted).count() == 2)
    })
    .await
    .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn a_thin_encrypted_volume_stays_thin_and_is_not_read_whole() {
    let lab = lab(3).await.unwrap();
    sh(
        &lab,
        "echo the right passphrase > key; echo another passphrase > wrong
         head -c 32M /dev/zero > thin.img; truncate -s 2G thin.img
         qemu-io -f raw -c 'write -P 1 5M 2M' -c 'write -P 2 2097151k 512' thin.img
         holdfast volume import thin -i thin.img --key-file key --dry-run
         [ $(holdfast volume list --json) = [] ]
         holdfast volume import thin -i thin.img --key-file key
         holdfast volume export thin -o out.img --key-file key --dry-run",
    );
    refused(&lab, "holdfast volume export thin -o out.img", "no passphrase");
    refused(&lab, "holdfast volume export thin -o out.img --key-file wrong", "is wrong");
    assert!(!sh(&lab, "ls").contains("out.img"));
    let (before, allocated) = pool_counts(&lab).await;
    assert!(allocated <= 2 * 3 * MIB, "{allocated}");
    sh(&lab, "holdfast volume export thin -o out.img --key-file key");
    let read = pool_counts(&lab).await.0 - before;
    assert!((2 * MIB..8 * MIB).contains(&read), "{read}");
    sh(&lab, "qemu-img compare -f raw -F raw thin.img out.img");

    // On the node without a replica, the map crosses the network.
    let volume = lab.client(1).unwrap().find_volume("thin").await.unwrap();
    let far =
        (1..=3).find(|node| volume.replicas.iter().all(|replica| replica.node != *node)).unwrap();
    sh(&lab, &format!("holdfast volume attach thin --on {far} --frontend nbd --key-file key"));
    let far = lab.local_client(far).unwrap();
    let attachment = async || far.get_attachment(&volume.volume_id).await.unwrap();
    let uri = format!("nbd+unix:///?socket={}", attachment().await.nbd_socket);
    sh(&lab, &format!("qemu-img compare -f raw -F raw thin.img '{uri}'"));
    assert!(attachment().await.reads < 100, "holes were read");
    run("qemu-io", &["-f", "raw", "-c", "discard 5M 1M", "-c", "write 1G 512", &uri]).unwrap();
    for (program, arguments, start) in [
        ("nbdinfo", ["--map", "--json", &uri], "offset"),
        ("qemu-img", ["map", "--output=json", &uri], "start"),
    ] {
        let map: Vec<serde_json::Value> =
            serde_json::from_str(&run(program, &arguments).unwrap()).unwrap();
        let data = map.iter().filter(|extent| extent["type"] == 0 || extent["data"] == true);
        let data =
            data.map(|extent| [start, "length"].map(|key| extent[key].as_u64().unwrap() / MIB));
        assert_eq!(Vec::from_iter(data), [[6, 1], [1024, 1], [2047, 1]], "{program}");
    }
}

/// Starts an import that has stored a part of its image, and waits for the rest.
async fn half_imported(lab: &Lab) -> Child {
    let mut import = shell(lab, "exec holdfast volume import v -i - --size 64Mi --repl 3");
    let mut import = import.stdin(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    import.stdin.as_mut().unwrap().write_all(&vec![9; 16 << 20]).unwrap();
    eventually("data arrives", async || Ok(pool_counts(lab).await.1 > 0)).await.unwrap();
    import
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn an_interrupted_import_is_never_usable_and_can_be_repeated() {
    let lab = lab(3).await.unwrap();
    let client = lab.client(1).unwrap();
    let gone = async || Ok(client.list_volumes(0, "").await?.volumes.is_empty());
    let mut import = half_imported(&lab).await;
    import.kill().unwrap();
    import.wait().unwrap();
    eventually("the killed import is deleted", gone).await.unwrap();
    refused(
        &lab,
        "head -c 20M /dev/urandom | holdfast volume import v -i - --size 64Mi",
        "ended after",
    );
    eventually("the truncated import is deleted", gone).await.unwrap();

    let mut import = half_imported(&lab).await;
    healthy(&lab).await;
    let receiver = client.get_cluster().await.unwrap().leader;
    lab.kill(receiver).unwrap();
    assert!(!import.wait().unwrap().success());
    lab.start(receiver).unwrap();
    lab.wait_ready(1..=3).await.unwrap();
    assert!(
        status_says(&lab, "an import or restore did not finish: v").await.contains("volume import")
    );
    assert!(sh(&lab, "holdfast why volume/v").contains("holdfast volume import"));
    assert!(sh(&lab, "holdfast volume list").contains("importing"));
    refused(&lab, "holdfast volume export v -o v.img", "not complete");
    sh(
        &lab,
        "truncate -s 64M zeros.img; holdfast volume import v -i zeros.img
         holdfast volume export v -o - | cmp - zeros.img",
    );
    healthy(&lab).await;
}

/// Overwrites the block in the pool of `node` that equals `block`.
pub(super) fn corrupt(lab: &Lab, node: u64, block: &[u8]) {
    corrupt_at(lab, node, find_block(lab, node, block).unwrap());
}

fn find_block(lab: &Lab, node: u64, block: &[u8]) -> Option<u64> {
    let pool = File::open(lab.layout.pool_file(node)).unwrap();
    let mut found = vec![0; block.len()];
    (0..pool.metadata().unwrap().len()).step_by(block.len()).find(|at| {
        pool.read_exact_at(&mut found, *at).unwrap();
        found == block
    })
}

fn corrupt_at(lab: &Lab, node: u64, at: u64) {
    let pool = File::options().write(true).open(lab.layout.pool_file(node)).unwrap();
    pool.write_all_at(b"rot", at).unwrap();
    pool.sync_all().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_gets_past_bad_blocks_and_a_dead_node() {
    let lab = e2e::lab_with_pools(3, 512 * MIB).await.unwrap();
    let client = lab.client(1).unwrap();
    let nodes = Vec::from_iter(lab.others(client.get_cluster().await.unwrap().leader));
    let id = create(&lab, "v", &nodes).await;
    let device = client.attach_volume(&id, "").await.unwrap().device;
    sh(&lab, &format!("head -c 64M /dev/urandom | tee v.img > {device}"));
    client.detach_volume(&id).await.unwrap();
    let snapshot = client.create_snapshot("s", &id).await.unwrap().snapshot_id;
    let mut image = fs::read(lab.layout.dir.join("v.img")).unwrap();
    corrupt(&lab, nodes[0], &image[..4096]);
    corrupt(&lab, nodes[1], &image[4096..8192]);
    sh(&lab, "holdfast volume export --snapshot s -o - | cmp - v.img");

    // The bad block of the second node has moved this export to the first.
    let source = Some(Source::SnapshotId(snapshot));
    let request = ExportRequest { source, ..ExportRequest::default() };
    let mut stream = client.export_image(&request).await.unwrap();
    let mut received = Vec::new();
    while let Some(response) = stream.message().await.unwrap() {
        let Some(Part::Chunk(chunk)) = response.part else { continue };
        if chunk.offset == MIB {
            lab.kill(nodes[0]).unwrap();
        }
        received.extend(chunk.data);
    }
    assert!(received == image);

    // The patrol may have repaired the block before the node died.
    if let Some(at) = find_block(&lab, nodes[1], &image[4096..8192]) {
        corrupt_at(&lab, nodes[1], at);
    }
    refused(&lab, "holdfast volume export --snapshot s -o out.img", "block at byte 4096");
    assert!(!sh(&lab, "ls").contains("out.img"));
    sh(&lab, "holdfast volume export --snapshot s -o out.img --skip-unreadable");
    image[4096..8192].fill(0);
    assert!(fs::read(lab.layout.dir.join("out.img")).unwrap() == image);
}
