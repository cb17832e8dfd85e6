//! A backup or restore continues after its mover or the leader was killed.

use super::support::{MIB, Site};
use e2e::eventually;

/// Limits the data of the mover in the hub, so that the test can interrupt it.
fn throttle(site: &Site, on: bool) {
    let limit = "add dev lo root tbf rate 100mbit burst 256k latency 1s";
    site.sh(&format!("tc qdisc {}", if on { limit } else { "del dev lo root" }));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn transfers_continue_where_they_stopped() {
    let mut site = Site::new(160).await;
    site.write(0, 160);
    site.sh("holdfast volume detach db; s3-server minio minio");
    site.use_target(super::support::S3);
    let expected = site.checksum("db");
    let client = site.lab.client(1).unwrap();

    throttle(&site, true);
    let mut mover = site.spawn("create db");
    let packs = || {
        site.sh("find minio/data/backups -path '*/lab/data/*' -name xl.meta || true")
            .lines()
            .count()
    };
    eventually("two packs are stored", async || Ok(packs() >= 2)).await.unwrap();
    mover.kill().and_then(|()| mover.wait()).unwrap();
    throttle(&site, false);
    assert_eq!(site.backup("list").len(), 0);
    assert!(site.backup("create db")[0]["uploaded_bytes"].as_u64().unwrap() < 145 * MIB);

    throttle(&site, true);
    let reached =
        async || client.find_volume("copy").await.map_or(0, |volume| volume.restored_bytes);
    let mut mover = site.spawn("restore db --name copy");
    eventually("progress is recorded", async || Ok(reached().await > 0)).await.unwrap();
    mover.kill().and_then(|()| mover.wait()).unwrap();
    site.refused("holdfast --timeout 5 volume export copy -o -", "not complete");

    let volume_id = client.find_volume("copy").await.unwrap().volume_id;
    let other = client::api::RestoreBegin { volume_id, backup: "1".into(), ..Default::default() };
    let is_refused = async || {
        let (_parts, mut response) = client.restore_volume(&other).await?;
        Ok(tokio::time::timeout(e2e::TIMEOUT, response.message())
            .await?
            .is_err_and(|error| error.message().contains("the restore began")))
    };
    eventually("another backup is refused", is_refused).await.unwrap();

    let before = reached().await;
    site.sh("rm spawned.log");
    let mut mover = site.spawn("restore db --name copy");
    eventually("the restore continues", async || Ok(reached().await > before)).await.unwrap();
    let leader = client.get_cluster().await.unwrap().leader;
    site.lab.crash(leader).unwrap();
    throttle(&site, false);
    let status = mover.wait().unwrap();
    let log = site.sh("cat spawned.log");
    assert!(
        status.success() && log.contains("restore: ") && !log.contains("restore: 0 B"),
        "{log}"
    );
    assert_eq!(site.checksum("copy"), expected);
}
