//! Broken data paths are named and avoided, and slow or interrupted ones are not blamed.

use super::support::{Attached, is_short_run, request, says};
use e2e::{eventually, lab_with_certificates};
use lab::exec::run;
use lab::layout::{DATA_PORT, Layout};
use lab::net::{Cut, Filter, Link, Switch};
use lab::{Lab, daemons};
use std::time::Duration;

async fn no_path_is_broken(lab: &Lab) {
    for node in 1..=lab.nodes {
        let clear = async || Ok(lab.local_client(node)?.get_node().await?.broken_paths.is_empty());
        eventually("the paths work", clear).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn mtu_mismatch_is_named_and_the_rebuild_goes_elsewhere() {
    for tls in [true, false] {
        let lab = lab_with_certificates(tls).await.unwrap();
        let db = Attached::new(&lab, "db", &[1, 2]).await;
        let wide = Attached::new(&lab, "wide", &[1, 2, 3]).await;
        // This affects the control port too, where a TLS handshake needs more than 1000 bytes.
        lab.set_filter(2, None, Filter { mtu: Some(1000), ..Filter::default() }).unwrap();
        db.write(0..4);
        wide.write(0..4);
        for command in ["status", "why node/n2", "why volume/wide"] {
            says(&lab, command, &["from n1 to n2", "MTU"]).await;
        }
        db.ends_up_on(&lab, &[1, 3]).await;
        let new = lab.client(1).unwrap().create_volume(request("new", &[1, 2])).await.unwrap();
        assert!(new.replicas.iter().all(|replica| replica.node != 2), "{new:?}");
        if tls {
            let series = r#"holdfast_data_path_fault{node="n1",peer="n2",cause="mtu"} 1"#;
            let scrape = || e2e::scrape(&lab, "https", Some(&lab.layout.scraper_credentials()));
            eventually(series, async || Ok(scrape()?.contains(series))).await.unwrap();
        }
        if is_short_run() {
            return;
        }
        lab.set_filter(2, None, Filter::default()).unwrap();
        no_path_is_broken(&lab).await;
        wide.ends_up_on(&lab, &[1, 2, 3]).await;
    }
}

/// Adds a rule to a new nftables chain of `node`.
fn add_rule(lab: &Lab, node: u64, chain: &str, rule: &str) {
    let enter = format!("--net={}", Layout::namespace_path(&lab.layout.namespace(node)).display());
    let table = format!("table ip test {{ chain faults {{ type {chain} priority 0; {rule}; }}; }}");
    run("nsenter", &[&enter, "nft", &table]).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn firewall_one_way_loss_and_wrong_address_are_named() {
    let lab = lab_with_certificates(true).await.unwrap();
    lab.cut_some(2, Cut::Port(DATA_PORT)).unwrap();
    says(&lab, "status", &["from n1 to n2", "firewall"]).await;
    lab.heal(2).unwrap();
    no_path_is_broken(&lab).await;

    let leader = lab.client(1).unwrap().get_cluster().await.unwrap().leader;
    let a = leader % 3 + 1;
    let b = (leader + 1) % 3 + 1;
    let [of_a, of_b] = [a, b].map(|node| lab.layout.address(node));
    add_rule(&lab, a, "filter hook input", &format!("ip saddr {of_b} drop"));
    let misdirect = format!("ip daddr {of_a} tcp dport {DATA_PORT} dnat to {of_b}");
    add_rule(&lab, leader, "nat hook output", &misdirect);
    says(&lab, "status", &[&format!("from n{b} to n{a}"), "one-way loss"]).await;
    says(&lab, "status", &[&format!("from n{leader} to n{a}"), "leads to another"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn saturated_link_and_switch_outage_are_not_blamed_on_a_path() {
    let lab = lab_with_certificates(true).await.unwrap();
    let mut volumes = Vec::new();
    for number in 0..6 {
        volumes.push(Attached::new(&lab, &format!("v{number}"), &[1, 2]).await);
    }
    lab.set_link(1, Link { mbit: Some(100), ..Link::default() }).unwrap();
    // Each condition lasts longer than it takes to find a real fault.
    std::thread::scope(|scope| {
        for volume in &volumes {
            scope.spawn(|| volume.write(0..64));
        }
    });
    lab.set_switch(Switch::Silent).unwrap();
    tokio::time::sleep(Duration::from_secs(35)).await;
    lab.set_switch(Switch::On).unwrap();
    lab.wait_ready(1..=3).await.unwrap();
    for node in 1..=3 {
        let log = daemons::last_lines(&lab.layout, node, daemons::REPLICATOR, usize::MAX);
        assert!(!log.contains("the data path is broken"), "{log}");
    }
}
