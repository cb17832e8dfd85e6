//! Certificates come, are renewed, change their authority and end; volumes go on.

use crate::bed::{Load, ask, greeting, hello, holdfast, is_refused, of, text};
use client::api::Tls;
use client::credentials::{Holder, Registrar, Settings, file};
use e2e::{PATIENCE, TestLab, eventually, in_namespace, lab, lab_with_certificates};
use lab::daemons::{self, CSI_CONTROLLER, REPLICATOR};
use lab::kubelet::{Claim, Kubelet};
use lab::state::State;
use nix::sys::signal::Signal;
use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;
use types::NodeId;

async fn restart(lab: &TestLab, node: u64) {
    lab.signal(node, REPLICATOR, Signal::SIGTERM, Some(PATIENCE)).unwrap();
    lab.start(node).unwrap();
    lab.wait_ready([node]).await.unwrap();
}

/// Waits until `holdfast cluster status` says this of the nodes.
async fn accept(lab: &TestLab, wanted: [&str; 3]) {
    let says = async || {
        let status = holdfast(lab, "cluster status")?;
        Ok(status["ports"]
            .as_object()
            .unwrap()
            .values()
            .map(|node| &node["accepts"])
            .eq(wanted.iter()))
    };
    eventually(&format!("{wanted:?}"), says).await.unwrap();
}

async fn tls(lab: &TestLab, node: u64) -> Tls {
    lab.local_client(node).unwrap().get_node().await.unwrap().tls.unwrap()
}

/// Both ends of each TCP connection that stands between node 1 and this port of another node.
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
async fn a_cluster_without_certificates_is_taken_over_one_node_after_the_other() {
    let lab = lab_with_certificates(false).await.unwrap();
    let layout = &lab.layout;
    let load = Load::start(&lab, [2, 3]).await;
    let join = |whom: &str, out: &std::path::Path| {
        std::fs::remove_file(out).unwrap();
        let (dir, token) = (layout.authority(), layout.dir.join("token"));
        let (dir, token, out) = (dir.display(), token.display(), out.display());
        holdfast(&lab, &format!("cluster token --dir {dir} {whom} --out {token}")).unwrap();
        holdfast(&lab, &format!("cluster join --token-file {token} --out {out} --take-over"))
            .unwrap();
    };
    let state = State { plain: false, ..State::load(&layout.dir).unwrap().unwrap() };
    state.save(&layout.dir).unwrap();
    let update = async |node: u64| {
        join(&format!("--node {node}"), &layout.credentials(node));
        daemons::configure(layout, &state, node).unwrap();
        restart(&lab, node).await;
        load.goes_on(&lab).await;
    };
    let (plain, both, only) = ("plain text", "TLS and plain text", "TLS only");

    let read = async || Ok(e2e::scrape(&lab, "http", None).is_ok());
    eventually("metrics without TLS, as was asked for", read).await.unwrap();
    join("--controller", &layout.controller_credentials());
    lab.signal(3, CSI_CONTROLLER, Signal::SIGTERM, Some(PATIENCE)).unwrap();
    lab.start(3).unwrap();
    lab.wait_ready([3]).await.unwrap();
    the_controller_works(&lab, "before").await;
    // An old engine with a new copy, then a new engine with an old copy.
    update(2).await;
    accept(&lab, [plain, both, plain]).await;
    update(1).await;
    accept(&lab, [both, both, plain]).await;

    // Who came in while anybody could does not stay.
    let (early, hub) = (ask(None, layout.control_address(1)), layout.hub());
    let (inside, came_in) = tokio::sync::oneshot::channel();
    let watching = async move {
        let mut events = early.watch_events(0, "").await?;
        inside.send(()).unwrap();
        while let Ok(Some(_)) = events.message().await {}
        Ok(())
    };
    let early = std::thread::spawn(move || {
        in_namespace(&hub, || tokio::runtime::Runtime::new()?.block_on(watching))
    });
    came_in.await.unwrap();
    let (idle, data) = (e2e::volume(&lab, "idle", 16 << 20).await.unwrap(), layout.data_address(1));
    let mut session = in_namespace(&layout.hub(), move || Ok(TcpStream::connect(data)?)).unwrap();
    session.set_read_timeout(Some(PATIENCE)).unwrap();
    session.write_all(&greeting(hello(&lab, &idle, 3).unwrap())).unwrap();
    session.read_exact(&mut [0]).unwrap();
    update(3).await;
    accept(&lab, [only; 3]).await;
    eventually("the early guest's end", async || Ok(early.is_finished())).await.unwrap();
    session.read_to_end(&mut Vec::new()).expect("it is hung up on");
    the_controller_works(&lab, "after").await;
    load.end(&lab).await;

    // For good: also where not all nodes can be asked.
    lab.kill(3).unwrap();
    restart(&lab, 2).await;
    assert!(is_refused(&lab, 1, None) && is_refused(&lab, 2, None));
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_and_their_authority_change_under_load_and_a_cluster_outlives_their_end() {
    let lab = lab(3).await.unwrap();
    let layout = &lab.layout;
    let load = Load::start(&lab, [1, 2]).await;
    load.goes_on(&lab).await;
    let registrar = Registrar::at(&layout.authority());
    let settings = Settings { lifetime_seconds: 28, ..registrar.settings().unwrap() };
    let old = of(&text(layout.administrator_credentials()));
    let port = layout.data_address(2).port();
    let links = connections(&lab, port);
    assert!(!links.is_empty());

    registrar.init(&settings).unwrap();
    holdfast(&lab, &format!("authority rotate --dir {}", layout.authority().display())).unwrap();
    let new = registrar.authority().unwrap();
    for node in 1..=3 {
        let changed = |tls: Tls| tls.authority == new.fingerprint() && !tls.trusts_former;
        eventually("the new authority alone", async || Ok(changed(tls(&lab, node).await)))
            .await
            .unwrap();
    }
    let soon = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() + 3600;
    registrar.init(&Settings { lifetime_seconds: 86_400, ..settings }).unwrap();
    for node in 1..=3 {
        eventually("a renewal", async || Ok(tls(&lab, node).await.ends_unix_seconds > soon))
            .await
            .unwrap();
    }
    // An engine also gives up the link to a disk that stands still, as disks of a busy machine do.
    let kept = connections(&lab, port) == links;
    assert!(is_refused(&lab, 1, Some(old)));
    let person = format!(
        "--credentials {} --endpoints {}",
        layout.administrator_credentials().display(),
        layout.control_address(1)
    );
    let listed = async || Ok(holdfast(&lab, &format!("{person} --timeout 5 volume list")).is_ok());
    eventually("a person's renewal", listed).await.unwrap();
    let scraper = layout.scraper_credentials();
    let read = async || {
        let renewed = holdfast(&lab, &format!("cluster renew {}", scraper.display()));
        Ok(renewed.is_ok() && e2e::scrape(&lab, "https", Some(&scraper)).is_ok())
    };
    eventually("metrics under the new authority", read).await.unwrap();
    let id = load.id.clone();
    let stamped = load.end(&lab).await;
    assert!(kept || stamped.longest_stall_ms >= 1000, "a connection broke");

    // As after weeks without power.
    let ended = new.lasting(Duration::ZERO);
    (1..=3).for_each(|node| lab.kill(node).unwrap());
    let nodes = (1..=3).map(|node| (layout.credentials(node), Holder::Node(NodeId(node))));
    for (path, holder) in nodes.chain([(layout.controller_credentials(), Holder::Controller)]) {
        file::install(&path, &ended.issue(settings.cluster, holder).unwrap()).unwrap();
    }
    // A certificate is valid in its last second.
    tokio::time::sleep(Duration::from_secs(1)).await;
    (1..=3).for_each(|node| lab.start(node).unwrap());
    lab.wait_ready(1..=3).await.unwrap();
    the_controller_works(&lab, "back").await;
    let engine = lab.local_client(3).unwrap();
    stamped.check(engine.attach_volume(&id, "").await.unwrap().device.as_ref()).unwrap();
    engine.detach_volume(&id).await.unwrap();
}
