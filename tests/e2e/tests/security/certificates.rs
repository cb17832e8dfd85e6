//! Volumes keep working while certificates are renewed, the CA is rotated, and certificates expire.

use super::fixture::{Load, holdfast, is_refused, parse_credentials, text};
use client::api::Tls;
use client::credentials::{Registrar, Settings, Subject, file};
use e2e::{TestLab, eventually, in_namespace, lab};
use lab::kubelet::{Claim, Kubelet};
use std::collections::BTreeSet;
use std::time::Duration;
use types::NodeId;

async fn tls(lab: &TestLab, node: u64) -> Tls {
    lab.local_client(node).unwrap().get_node().await.unwrap().tls.unwrap()
}

/// The established TCP connections from node 1 to `port`, as "local remote" pairs.
fn connections(lab: &TestLab, port: u16) -> BTreeSet<String> {
    let table =
        in_namespace(&lab.layout.namespace(1), || Ok(text("/proc/thread-self/net/tcp"))).unwrap();
    let ends = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, here, there, "01", ..] if there.ends_with(&format!(":{port:04X}")) => {
            Some(format!("{here} {there}"))
        }
        _ => None,
    };
    table.lines().filter_map(ends).collect()
}

async fn the_controller_works(lab: &TestLab, name: &str) {
    let claim = Claim {
        name: name.into(),
        size: 64 << 20,
        fs_type: "ext4".into(),
        parameters: [].into(),
        node: 1,
    };
    Kubelet::new(&lab.layout, lab.controller_node).create_volume(&claim).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn ca_rotates_under_load_and_cluster_recovers_from_expired_certificates() {
    let lab = lab(3).await.unwrap();
    let layout = &lab.layout;
    let load = Load::start(&lab, [1, 2]).await;
    load.wait_for_progress(&lab).await;
    let registrar = Registrar::at(&layout.ca());
    let settings = Settings { lifetime_seconds: 28, ..registrar.settings().unwrap() };
    let old = parse_credentials(&text(layout.administrator_credentials()));
    let port = layout.data_address(2).port();
    let links = connections(&lab, port);
    assert!(!links.is_empty());

    registrar.init(&settings).unwrap();
    holdfast(&lab, &format!("ca rotate --dir {}", layout.ca().display())).unwrap();
    let new = registrar.ca().unwrap();
    lab::ca::certify_user(layout).unwrap();
    for node in 1..=3 {
        let changed = |tls: Tls| tls.ca == new.fingerprint() && !tls.trusts_previous_ca;
        eventually("only the new CA is trusted", async || Ok(changed(tls(&lab, node).await)))
            .await
            .unwrap();
    }
    let soon = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() + 3600;
    registrar.init(&Settings { lifetime_seconds: 86_400, ..settings }).unwrap();
    for node in 1..=3 {
        eventually("a renewal", async || Ok(tls(&lab, node).await.expires_unix_seconds > soon))
            .await
            .unwrap();
    }
    // An engine also drops the link to a stalled disk, which happens on a busy machine.
    let later = connections(&lab, port);
    assert!(is_refused(&lab, 1, Some(old)));
    let admin = format!(
        "--credentials {} --endpoints {}",
        layout.administrator_credentials().display(),
        layout.control_address(1)
    );
    let listed = async || Ok(holdfast(&lab, &format!("{admin} --timeout 20 volume list")).is_ok());
    eventually("the administrator's certificate is renewed", listed).await.unwrap();
    let scraper = layout.scraper_credentials();
    let read = async || {
        let renewed = holdfast(&lab, &format!("cluster renew {}", scraper.display()));
        Ok(renewed.is_ok() && e2e::scrape(&lab, "https", Some(&scraper)).is_ok())
    };
    eventually("metrics under the new CA", read).await.unwrap();
    let id = load.id.clone();
    let stamped = load.end(&lab).await;
    // Either set may also contain the short connection of a path probe.
    assert!(
        !later.is_disjoint(&links) || stamped.longest_stall_ms >= 1000,
        "a connection broke: {links:?}, {later:?}"
    );

    // All certificates have expired, as after weeks without power.
    let expired = new.with_lifetime(Duration::ZERO);
    (1..=3).for_each(|node| lab.kill(node).unwrap());
    let nodes = (1..=3).map(|node| (layout.credentials(node), Subject::Node(NodeId(node))));
    for (path, subject) in nodes.chain([(layout.controller_credentials(), Subject::Controller)]) {
        file::install(&path, &expired.issue(settings.cluster, subject).unwrap()).unwrap();
    }
    // A certificate is still valid during its last second.
    tokio::time::sleep(Duration::from_secs(1)).await;
    (1..=3).for_each(|node| lab.start(node).unwrap());
    lab.wait_ready(1..=3).await.unwrap();
    the_controller_works(&lab, "back").await;
    let engine = lab.local_client(3).unwrap();
    stamped.check(engine.attach_volume(&id, "").await.unwrap().device.as_ref()).unwrap();
    engine.detach_volume(&id).await.unwrap();
}
