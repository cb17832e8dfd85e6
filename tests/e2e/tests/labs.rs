//! Tests of `holdfast-lab`: labs are isolated from each other, and teardown leaves nothing behind
//! however the command ended.

use e2e::{TIMEOUT, lab, tear_down, unused_dir};
use lab::exec::run;
use lab::layout::{Layout, number_of_namespace};
use lab::process::{ProcessId, kill_all, wait_until};
use lab::state::{Registry, State, lock, namespaces};
use lab::{Lab, daemons, pool};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// Lists everything that is left of a lab on this machine.
fn remains(layout: &Layout) -> Vec<String> {
    let mut found = Vec::new();
    let ours = |name: &&String| number_of_namespace(name) == Some(layout.number);
    found.extend(namespaces().iter().filter(ours).cloned());
    match Registry::default().list().unwrap().get(&layout.number) {
        Some(dir) if *dir == layout.dir => found.push(format!("registry entry {}", layout.number)),
        // Another test's lab has reused the number, which happens only when no namespace has it.
        Some(_) => found.clear(),
        None => {}
    }
    let devices = pool::loop_devices().unwrap();
    let below = devices.iter().filter(|device| device.is_below(&layout.dir));
    found.extend(below.map(|device| device.device.display().to_string()));
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap();
    let dir = layout.dir.to_str().unwrap();
    found.extend(mounts.lines().filter(|line| line.contains(dir)).map(str::to_owned));
    if layout.dir.exists() {
        found.push(dir.to_owned());
    }
    found
}

fn holdfast_lab() -> std::path::PathBuf {
    daemons::programs().unwrap().join(daemons::HOLDFAST_LAB)
}

/// `holdfast-lab COMMAND` for the lab in `dir`, with its output discarded.
fn quiet(command: &str, dir: &Path) -> Command {
    let mut lab = Command::new(holdfast_lab());
    lab.args([command, "--dir", dir.to_str().unwrap()]);
    lab.stdout(Stdio::null()).stderr(Stdio::null());
    lab
}

fn layout_of(dir: &Path) -> Option<Layout> {
    let labs = Registry::default().list().unwrap();
    let number = labs.iter().find(|(_, known)| known.as_path() == dir).map(|(number, _)| *number);
    number.map(|number| Layout { number, dir: dir.to_path_buf() })
}

#[tokio::test(flavor = "multi_thread")]
async fn two_labs_side_by_side_do_not_disturb_each_other() {
    let one = lab(1).await.unwrap();
    let two = lab(1).await.unwrap();
    assert_ne!(one.layout.number, two.layout.number);
    assert_ne!(one.cluster, two.cluster);
    one.cut(1).unwrap();
    one.kill(1).unwrap();
    assert!(
        one.local_client(1)
            .unwrap()
            .with_deadline(Duration::from_secs(1))
            .get_node()
            .await
            .is_err()
    );
    two.wait_ready([1]).await.unwrap();
    let node = two.local_client(1).unwrap().get_node().await.unwrap();
    assert_eq!(node.cluster_id, two.cluster);
    one.down().unwrap();
    assert_eq!(remains(&one.layout), Vec::<String>::new());
    two.wait_ready([1]).await.unwrap();
    two.down().unwrap();
    assert_eq!(remains(&two.layout), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn manual_session_works_and_down_leaves_nothing() {
    let dir = unused_dir();
    let program = holdfast_lab();
    let program = program.to_str().unwrap();
    let lab = |args: &[&str]| run(program, &[args, &["--dir", dir.to_str().unwrap()]].concat());
    let output = lab(&["up", "--nodes", "3"]).unwrap();
    let layout = layout_of(&dir).unwrap();
    for shown in [layout.csi_socket(2), layout.control_socket(3), layout.controller_socket(3)] {
        assert!(output.contains(shown.to_str().unwrap()), "{output}");
    }
    assert!(lab(&["up"]).unwrap_err().to_string().contains("lab down"));
    assert!(lab(&["cut", "7"]).unwrap_err().to_string().contains("nodes 1 to 3"));
    lab(&["cut", "2"]).unwrap();
    assert!(lab(&["status"]).unwrap().contains("CUT OFF"));
    lab(&["heal", "2"]).unwrap();
    lab(&["kill", "2"]).unwrap();
    assert!(lab(&["status"]).unwrap().contains("replicator down"));
    lab(&["start", "2"]).unwrap();

    let cluster = Lab::open(&dir).unwrap();
    assert!(lab(&["env"]).unwrap().contains(&cluster.endpoints()));
    let holdfast = |args: &[&str]| e2e::holdfast(&cluster, args);
    holdfast(&["volume", "create", "by-hand", "--size", "64MiB", "--repl", "2"]).unwrap();
    assert!(holdfast(&["volume", "list"]).unwrap().contains("by-hand"));
    let attached = holdfast(&["--json", "volume", "attach", "by-hand"]).unwrap();
    let attached: serde_json::Value = serde_json::from_str(&attached).unwrap();
    let device = attached["device"].as_str().unwrap().to_owned();
    run("mkfs.xfs", &["-q", "-f", &device])
        .unwrap_or_else(|_| run("mkfs.ext4", &["-q", &device]).unwrap());
    let mount = dir.join("by-hand");
    fs::create_dir(&mount).unwrap();
    run("mount", &[device.as_str(), mount.to_str().unwrap()]).unwrap();
    fs::write(mount.join("file"), vec![1; 1 << 20]).unwrap();
    let status = holdfast(&["--json", "cluster", "status"]).unwrap();
    let status: serde_json::Value = serde_json::from_str(&status).unwrap();
    assert_eq!(status["nodes"].as_array().map(Vec::len), Some(3));
    assert!(holdfast(&["events"]).unwrap().contains("Attached"));

    // `down` also works while a volume is mounted.
    lab(&["down"]).unwrap();
    assert_eq!(remains(&layout), Vec::<String>::new());
    let volume = attached["volume_id"].as_str().unwrap();
    let mut files = pool::loop_devices().unwrap().into_iter().filter_map(|device| device.backing);
    assert_eq!(files.find(|file| file.contains(volume)), None);
    lab(&["down"]).unwrap();
}

/// Runs `holdfast` in a new network namespace whose default route leads to its own loopback.
/// Returns the output, and how many TCP connections the command tried to open.
fn holdfast_outside(lab: &Lab, endpoints: &str, arguments: &str) -> (String, u64) {
    let program = lab.programs.join(daemons::HOLDFAST);
    let script = format!(
        "set -e; ip link set lo up; ip route add local default dev lo
         {} --endpoints {endpoints} --timeout 2 {arguments} 2>&1 || true
         grep '^Tcp: [0-9]' /proc/net/snmp",
        program.display()
    );
    let output = run("unshare", &["--net", "sh", "-c", &script]).unwrap();
    // ActiveOpens is the fifth of the counters.
    let connections = output.lines().last().unwrap().split(' ').nth(5).unwrap().parse().unwrap();
    (output, connections)
}

#[tokio::test(flavor = "multi_thread")]
async fn cli_dials_no_address_of_a_lab_from_outside() {
    let lab = lab(3).await.unwrap();
    let address = lab.layout.control_address(1).to_string();
    let (output, connections) = holdfast_outside(&lab, &address, "volume list");
    assert!(connections > 0, "an address that the user names is dialled and counted: {output}");

    // A follower redirects to the leader, and `status` asks every node.
    let mut outputs = String::new();
    for node in 1..=3 {
        let socket = format!("unix://{}", lab.layout.control_socket(node).display());
        for command in ["volume list", "status"] {
            let (output, connections) = holdfast_outside(&lab, &socket, command);
            assert_eq!(connections, 0, "{command} on node {node}: {output}");
            outputs += &output;
        }
    }
    assert!(outputs.contains("its address is in another network namespace"), "{outputs}");

    // A node whose socket is silent must not be tried at its address instead.
    lab.signal(1, daemons::REPLICATOR, Signal::SIGSTOP, None).unwrap();
    let (output, connections) = holdfast_outside(&lab, &lab.endpoints(), "status");
    assert_eq!(connections, 0, "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn down_cleans_up_after_up_was_killed_at_any_point() {
    for pause in [0, 40, 120, 300, 700] {
        let dir = unused_dir();
        let mut up = quiet("up", &dir).spawn().unwrap();
        assert!(wait_until(TIMEOUT, || layout_of(&dir).is_some()));
        std::thread::sleep(Duration::from_millis(pause));
        let process = ProcessId::of(i32::try_from(up.id()).unwrap()).unwrap();
        kill_all(&[process], TIMEOUT).unwrap();
        // kill_all has already reaped it.
        let _ = up.wait();
        let layout = layout_of(&dir).unwrap();
        run(holdfast_lab().to_str().unwrap(), &["down", "--dir", dir.to_str().unwrap()]).unwrap();
        assert_eq!(remains(&layout), Vec::<String>::new(), "killed after {pause} ms");
    }
}

/// Whether a process that has `file` open has a loop device open, too.
fn is_being_attached(file: &Path) -> bool {
    fs::read_dir("/proc").unwrap().flatten().any(|process| {
        let open = fs::read_dir(process.path().join("fd")).into_iter().flatten().flatten();
        let open: Vec<_> = open.filter_map(|fd| fs::read_link(fd.path()).ok()).collect();
        let has = |name: &str| open.iter().any(|path| path.to_string_lossy().starts_with(name));
        has(file.to_str().unwrap()) && has("/dev/loop")
    })
}

/// The kernel syncs a file before attaching a loop device to it, and no signal interrupts that. On
/// a busy disk it takes long.
#[tokio::test(flavor = "multi_thread")]
async fn down_removes_loop_device_that_a_killed_up_was_attaching() {
    let dir = unused_dir();
    fs::create_dir(&dir).unwrap();
    let held = lock(&dir).unwrap();
    let mut up = quiet("up", &dir).spawn().unwrap();
    assert!(wait_until(TIMEOUT, || layout_of(&dir).is_some()));
    let layout = layout_of(&dir).unwrap();
    let file = layout.pool_file(1);
    fs::create_dir(layout.node_dir(1)).unwrap();
    fs::write(&file, vec![0; 256 << 20]).unwrap();
    drop(held);
    let is_attached = || !hostio::loopdev::find_by_backing(&file).unwrap().is_empty();
    assert!(wait_until(TIMEOUT, || is_being_attached(&file) || is_attached()));
    up.kill().unwrap();
    run(holdfast_lab().to_str().unwrap(), &["down", "--dir", dir.to_str().unwrap()]).unwrap();
    up.wait().unwrap();
    assert!(wait_until(TIMEOUT, || !is_being_attached(&file)));
    assert_eq!(remains(&layout), Vec::<String>::new());
}

/// Whether daemons were started in the lab in `dir`.
fn has_daemons(dir: &Path) -> bool {
    State::load(dir).ok().flatten().is_some_and(|state| !state.daemons.is_empty())
}

#[tokio::test(flavor = "multi_thread")]
async fn lab_of_a_killed_demo_is_torn_down() {
    let dir = unused_dir();
    let out = dir.with_extension("out");
    let mut demo = quiet("demo", &dir)
        .args(["--out", out.to_str().unwrap()])
        .process_group(0)
        .spawn()
        .unwrap();
    assert!(wait_until(TIMEOUT, || has_daemons(&dir)));
    let layout = layout_of(&dir).unwrap();
    killpg(Pid::from_raw(i32::try_from(demo.id()).unwrap()), Signal::SIGKILL).unwrap();
    demo.wait().unwrap();
    fs::remove_dir_all(&out).unwrap();
    let gone = wait_until(TIMEOUT, || remains(&layout).is_empty());
    let left = remains(&layout);
    // Clean up before asserting, so that a failure leaves nothing behind.
    tear_down(&layout).unwrap();
    assert_eq!((gone, left), (true, vec![]));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_up_cleans_up_after_itself() {
    let dir = unused_dir();
    let mut up = quiet("up", &dir).spawn().unwrap();
    assert!(wait_until(TIMEOUT, || has_daemons(&dir)));
    let layout = layout_of(&dir).unwrap();
    let process = ProcessId::of(i32::try_from(up.id()).unwrap()).unwrap();
    let started = State::load(&dir).unwrap().unwrap().daemons;
    process.signal(Signal::SIGINT).unwrap();
    let succeeded = up.wait().unwrap().success();
    let left = remains(&layout);
    let alive: Vec<_> = started
        .values()
        .flat_map(|node| node.values())
        .filter(|daemon| daemon.is_alive())
        .collect();
    // Clean up before asserting, so that a failure leaves nothing behind.
    tear_down(&layout).unwrap();
    assert_eq!((succeeded, left, alive), (false, vec![], vec![]));
}
