//! The operator commands of `holdfast`: status, why, support, drain and bench.

use client::api::{ClusterView, CreateVolumeRequest, Notice};
use e2e::{Stamped, Stamper, eventually};
use lab::{Lab, daemons};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::signal::{Signal, kill};
use nix::sys::time::TimeValLike as _;
use nix::unistd::Pid;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;
use tokio::task::JoinSet;

fn holdfast(lab: &Lab, args: &str) -> Command {
    let mut command = Command::new(daemons::programs().unwrap().join(daemons::HOLDFAST));
    command.current_dir(&lab.layout.dir).args(args.split(' '));
    command.envs(lab.variables());
    command
}

/// Returns the exit status and the combined output.
fn run(mut command: Command) -> (i32, String) {
    let output = command.output().unwrap();
    (
        output.status.code().unwrap(),
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
    )
}

/// Repeats a command until it exits with `code` and prints all of `parts`.
async fn expect_output(lab: &Lab, args: &str, code: i32, parts: &[&str]) {
    let mut last = (0, String::new());
    let output = eventually(args, async || {
        last = run(holdfast(lab, args));
        Ok(last.0 == code && parts.iter().all(|part| last.1.contains(part)))
    })
    .await;
    assert!(output.is_ok(), "{args}: expected {code} and {parts:?}, got {last:?}");
}

/// Sends SIGINT after the first line of progress.
fn interrupt(mut command: Command) -> (i32, String) {
    let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
    let first = lines.next().unwrap();
    kill(Pid::from_raw(child.id().cast_signed()), Signal::SIGINT).unwrap();
    (child.wait().unwrap().code().unwrap(), first + &lines.collect::<String>())
}

fn signal(lab: &Lab, node: u64, signal: Signal) {
    lab.signal(node, daemons::REPLICATOR, signal, None).unwrap();
}

fn unpacked(lab: &Lab, archive: &str) -> String {
    let mut tar = Command::new("tar");
    tar.arg("-xvzOf").arg(lab.layout.dir.join(archive));
    let (code, text) = run(tar);
    assert_eq!(code, 0, "{text}");
    text
}

#[tokio::test(flavor = "multi_thread")]
async fn hung_node_is_diagnosed_live_and_from_a_redacted_archive() {
    let lab = e2e::lab_with_certificates(true).await.unwrap();
    e2e::volume(&lab, "db", 16 << 20).await.unwrap();
    expect_output(&lab, "status", 0, &["healthy: 3 of 3 nodes up, 1 volume", "16 MiB"]).await;
    expect_output(&lab, "why db", 0, &["no problems found"]).await;
    expect_output(&lab, "why bd", 1, &["is not a node"]).await;
    expect_output(&lab, "cluster failure-timeout 8", 0, &["down after 8 s"]).await;
    expect_output(&lab, "cluster failure-timeout 9000", 1, &["9000", "1 to "]).await;
    expect_output(&lab, "cluster failure-timeout default", 0, &["down after"]).await;

    // Plant secrets in a node's log, events and state. The node's real key must not leak either.
    let message = "beside it password=planted-1 postgres://shop:planted-2@db".to_owned();
    let notice = Notice { reason: "Careless".into(), message, ..Notice::default() };
    lab.local_client(2).unwrap().report(notice).await.unwrap();
    let credentials = fs::read_to_string(lab.layout.credentials(2)).unwrap();
    let key = credentials.lines().skip_while(|line| !line.contains("PRIVATE KEY")).nth(1).unwrap();
    let web_token = fs::read_to_string(lab.layout.web_token()).unwrap();

    // Connect as on bare metal: to one address, with an administrator's certificate.
    let mut remote = holdfast(&lab, "--timeout 60 support bare.tgz");
    remote.env("HOLDFAST_ENDPOINTS", lab.layout.control_address(3).to_string());
    remote.env("HOLDFAST_CREDENTIALS", lab.layout.administrator_credentials());
    let (code, output) = e2e::in_namespace(&lab.layout.hub(), || Ok(run(remote))).unwrap();
    assert!(code == 0 && !output.contains("missing"), "{output}");

    // Node 1 is the first endpoint.
    signal(&lab, 1, Signal::SIGSTOP);
    let degraded = ["node n1 is down", "too few replicas in sync: db", "NodeDown"];
    expect_output(&lab, "status", 1, &degraded).await;
    let (code, output) = interrupt(holdfast(&lab, "support lab.tgz"));
    assert!(code == 130 && !lab.layout.dir.join("lab.tgz").exists(), "{output}");
    expect_output(&lab, "support lab.tgz", 0, &["missing: node n1"]).await;
    expect_output(&lab, "support lab.tgz", 1, &["exists"]).await;
    signal(&lab, 2, Signal::SIGSTOP);
    expect_output(&lab, "status", 2, &["no leader responds", "node n2 does not respond"]).await;
    signal(&lab, 3, Signal::SIGSTOP);

    expect_output(&lab, "status --from lab.tgz", 1, &degraded).await;
    expect_output(&lab, "why db --from lab.tgz", 0, &["n1 is down", "next:  Start n1"]).await;
    expect_output(&lab, "status --from none.tgz", 2, &["none.tgz: cannot be read"]).await;
    for (archive, member) in
        [("bare.tgz", "nodes/n1/replicator.log"), ("lab.tgz", "nodes/n2/replicator.log")]
    {
        let all = unpacked(&lab, archive);
        for part in [member, "beside it password=[redacted]", "n3: replicator 0.", " INFO "] {
            assert!(all.contains(part), "{archive} lacks {part}");
        }
        for secret in ["planted-", "PRIVATE KEY", key, web_token.trim()] {
            assert!(!all.contains(secret), "{archive} has {secret}");
        }
    }
    (1..=3).for_each(|node| signal(&lab, node, Signal::SIGCONT));
    expect_output(&lab, "status", 0, &["healthy"]).await;

    expect_output(&lab, "completion bash", 0, &["drain", "--watch"]).await;
    expect_output(&lab, "man pages", 0, &[]).await;
    let page = fs::read_to_string(lab.layout.dir.join("pages/holdfast-node-drain.1")).unwrap();
    assert!(page.contains("Move all replicas"), "{page}");
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_resumes_after_interrupt_and_respects_free_space() {
    let lab = e2e::lab_with_pools(3, 128 << 20).await.unwrap();
    let client = lab.client(1).unwrap();
    let create = async |name: &str, size_bytes, repl, node| {
        let request = CreateVolumeRequest {
            name: name.into(),
            size_bytes,
            repl,
            preferred_nodes: vec![node],
            ..CreateVolumeRequest::default()
        };
        client.create_volume(request).await.unwrap().volume_id
    };
    let attach = async |id: String| client.attach_volume(&id, "").await.unwrap().device;
    let device = attach(create("db", 8 << 20, 2, 2).await).await;
    for number in 0..4 {
        create(&format!("idle-{number}"), 8 << 20, 1, 2).await;
    }
    create("wide", 8 << 20, 3, 2).await;
    // Give each pool a volume of half its free space, so that no pool can take a second one.
    let half = client.get_node().await.unwrap().pool_free_bytes >> 21 << 20;
    for node in 1..=3 {
        let device = attach(create(&format!("half-{node}"), half, 1, node).await).await;
        let file = fs::OpenOptions::new().write(true).open(device).unwrap();
        (0..half).step_by(1 << 20).for_each(|at| file.write_all_at(&vec![1; 1 << 20], at).unwrap());
        file.sync_all().unwrap();
    }
    eventually("the leader knows how full the pools are", async || {
        Ok(client
            .get_cluster()
            .await?
            .nodes
            .iter()
            .all(|node| node.pool_free_bytes < half + (2 << 20)))
    })
    .await
    .unwrap();
    let stamper = Stamper::start(Path::new(&device), 256, Stamped::default()).unwrap();

    let (code, output) = interrupt(holdfast(&lab, "node drain n2"));
    assert!(
        code == 130 && output.contains("replicas left") && output.contains("resume"),
        "{output}"
    );
    expect_output(&lab, "node drain n2", 1, &["wide: ", "half-2: [InsufficientCapacity]"]).await;
    for args in
        ["volume delete wide", "volume detach half-2", "volume delete half-2", "node drain n2"]
    {
        expect_output(&lab, args, 0, &[]).await;
    }
    let volumes = client.get_cluster().await.unwrap().volumes;
    assert!(volumes.iter().flat_map(|volume| &volume.replicas).all(|replica| replica.node != 2));
    stamper.stop().unwrap().check(Path::new(&device)).unwrap();
    expect_output(&lab, "volume scrub db", 0, &[]).await;
    expect_output(&lab, "status", 0, &["7 volumes"]).await;

    let device = attach(create("rotten", 8 << 20, 1, 3).await).await;
    lose_a_block_and_accept_it(&lab, &device).await;
}

/// `device` belongs to the volume `rotten`, whose only replica is on node 3.
async fn lose_a_block_and_accept_it(lab: &Lab, device: &str) {
    let write = |path: &Path, bytes: &[u8], offset: usize| {
        let file = fs::OpenOptions::new().write(true).open(path).unwrap();
        file.write_all_at(bytes, offset as u64).unwrap();
        file.sync_all().unwrap();
    };
    let block = b"this block rots.".repeat(256);
    write(Path::new(device), &block, 0);
    let pool = lab.layout.pool_file(3);
    let index = fs::read(&pool).unwrap().chunks(block.len()).position(|bytes| bytes == block);
    write(&pool, b"rot", index.unwrap() * block.len());

    expect_output(lab, "volume scrub rotten", 1, &["holdfast volume accept-loss"]).await;
    expect_output(lab, "volume accept-loss rotten", 0, &["the loss is accepted"]).await;
    expect_output(lab, "volume scrub rotten", 0, &[]).await;
    expect_output(lab, "status", 0, &["8 volumes"]).await;
}

/// Prints the wall and CPU time of `holdfast status`: minimum, median and maximum of `runs` runs.
fn measure(lab: &Lab, title: &str, runs: usize) -> String {
    let processor = || {
        let usage = getrusage(UsageWho::RUSAGE_CHILDREN).unwrap();
        (usage.user_time() + usage.system_time()).num_milliseconds()
    };
    let mut wall = Vec::new();
    let mut used = Vec::new();
    let mut output = String::new();
    for _ in 0..runs {
        let begun = Instant::now();
        let before = processor();
        output = run(holdfast(lab, "status")).1;
        wall.push(begun.elapsed().as_millis() as i64);
        used.push(processor() - before);
    }
    let [wall, used] = [wall, used].map(|mut ms| {
        ms.sort_unstable();
        [ms[0], ms[runs / 2], ms[runs - 1]]
    });
    println!("FIGURE {title}: {wall:?} ms, processor {used:?} ms\n{output}");
    output
}

/// Produces the figures of docs/internals/platform-tests.md for `HOLDFAST_VOLUMES` volumes. Times
/// are printed, not asserted.
#[tokio::test(flavor = "multi_thread")]
async fn status_does_not_transfer_healthy_volumes() {
    const CREATORS: usize = 200;
    let count = std::env::var("HOLDFAST_VOLUMES").map_or(20, |count| count.parse().unwrap());
    // A pool of this size has at most 1,024 replicas.
    let nodes = (count as u64).div_ceil(1000).max(3);
    let lab = e2e::lab(nodes).await.unwrap();
    let client = lab.client(1).unwrap();
    let mut creators = JoinSet::new();
    for first in 0..CREATORS {
        let client = client.clone();
        creators.spawn(async move {
            for number in (first..count).step_by(CREATORS) {
                let request = CreateVolumeRequest {
                    name: format!("v{number}"),
                    size_bytes: 1 << 20,
                    repl: 1,
                    preferred_nodes: vec![number as u64 % nodes + 1],
                    ..CreateVolumeRequest::default()
                };
                // On a busy machine a node may briefly count as down.
                let begun = Instant::now();
                while let Err(error) = client.create_volume(request.clone()).await {
                    assert!(begun.elapsed() < 5 * e2e::TIMEOUT, "{error}");
                }
            }
        });
    }
    creators.join_all().await;
    expect_output(&lab, "status", 0, &[&format!("{count} volumes")]).await;
    let mut leader = 0;
    eventually("no volume is listed", async || {
        let cluster = client.view_cluster(ClusterView::NeedsAttention).await?;
        leader = cluster.leader;
        Ok(cluster.volumes.is_empty())
    })
    .await
    .unwrap();
    measure(&lab, "healthy", 11);
    signal(&lab, leader, Signal::SIGSTOP);
    assert!(!measure(&lab, "the leader has just begun to hang", 1).starts_with("healthy"));
    expect_output(&lab, "status", 2, &[&format!("node n{leader} is down")]).await;
    measure(&lab, "it hangs and is down", 3);
    signal(&lab, leader, Signal::SIGCONT);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_benchmark_leaves_the_volume_alone_and_nothing_behind() {
    let lab = e2e::lab(3).await.unwrap();
    let id = e2e::volume(&lab, "db", 16 << 20).await.unwrap().volume_id;
    let node = lab.local_client(2).unwrap();
    node.attach_volume(&id, "").await.unwrap();
    let volumes = async || Ok::<_, anyhow::Error>(lab.client(1)?.get_cluster().await?.volume_count);
    for (more, ratios) in [("", 3), (" --disk .", 7)] {
        let args = format!("--json bench db --size 8MiB --rounds 1 --milliseconds 20{more}");
        let output = holdfast(&lab, &args).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        let rows = report["rows"].as_array().unwrap();
        let having = |key: &str| rows.iter().filter(|row| row[key].as_f64() > Some(0.0)).count();
        assert_eq!((having("ratio"), having("cpu_us")), (ratios, 7), "{report}");
        assert_eq!(report["node"], "n2");
        assert_eq!(volumes().await.unwrap(), 1);
    }
    let mut killed = holdfast(&lab, "bench db --size 8MiB").stderr(Stdio::piped()).spawn().unwrap();
    let mut progress = BufReader::new(killed.stderr.take().unwrap()).lines();
    assert!(progress.next().unwrap().unwrap().contains("step 1 of 21"));
    assert_eq!(volumes().await.unwrap(), 3);
    killed.kill().unwrap();
    killed.wait().unwrap();
    eventually("scratch volumes gone", async || Ok(volumes().await? == 1)).await.unwrap();
    assert_eq!(node.get_attachment(&id).await.unwrap().writes, 0);
}
