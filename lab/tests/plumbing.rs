//! Tests the lab's infrastructure without Holdfast's daemons: namespaces, network cuts, pools,
//! PostgreSQL with the ledger client, and cleanup. Requires root.

use lab::journal;
use lab::layout::{Layout, POSTGRES_PORT};
use lab::ledger::{self, Files};
use lab::postgres::Postgres;
use lab::process::{in_network_namespace, wait_until};
use lab::state::{Registry, namespaces};
use lab::{down, exec, net, pool};
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

/// Removes a lab when the test ends, even if it fails.
struct Guard(Layout);

impl Drop for Guard {
    fn drop(&mut self) {
        let _ = down::lab(&self.0);
    }
}

fn claim(name: &str) -> Guard {
    let dir = PathBuf::from(format!("/var/lib/hf-{name}-{}", std::process::id()));
    let layout = Registry::default().claim(&dir).unwrap();
    fs::create_dir_all(&dir).unwrap();
    Guard(layout)
}

fn reaches(layout: &Layout, from: u64, to: u64, seconds: &str) -> bool {
    // Nothing listens on the port, so a reachable node refuses, and a cut node does not respond.
    let script = format!("exec 3<>/dev/tcp/{}/9", layout.address(to));
    let enter = format!("--net=/run/netns/{}", layout.namespace(from));
    let output = exec::run("nsenter", &[&enter, "timeout", seconds, "bash", "-c", &script]);
    output.is_err_and(|error| error.to_string().contains("refused"))
}

/// Whether `to` responds. The timeout only ends a hang.
fn connected(layout: &Layout, from: u64, to: u64) -> bool {
    reaches(layout, from, to, "60")
}

#[test]
fn cut_node_is_unreachable_until_healed_and_down_removes_everything() {
    let lab = claim("cut");
    let layout = &lab.0;
    net::create_hub(layout).unwrap();
    for node in 1..=2 {
        net::create_node(layout, node).unwrap();
        fs::create_dir_all(layout.node_dir(node)).unwrap();
    }
    let device = pool::create(layout, 1, 64 << 20).unwrap();
    assert!(connected(layout, 1, 2) && connected(layout, 1, 1));
    for _ in 0..2 {
        net::cut(layout, 2, net::Cut::All).unwrap();
        assert!(net::is_cut(layout, 2).unwrap());
        assert!(!reaches(layout, 1, 2, "0.5") && !reaches(layout, 2, 1, "0.5"));
        assert!(connected(layout, 2, 2), "loopback still works");
    }
    net::heal(layout, 2).unwrap();
    net::heal(layout, 2).unwrap();
    assert!(!net::is_cut(layout, 2).unwrap() && connected(layout, 1, 2));

    let mount = layout.node_dir(1).join("mount");
    fs::create_dir(&mount).unwrap();
    exec::run("mkfs.ext4", &["-q", device.to_str().unwrap()]).unwrap();
    exec::run("mount", &[device.to_str().unwrap(), mount.to_str().unwrap()]).unwrap();
    let file = mount.join("log");
    let sleep =
        lab::daemons::spawn(&layout.namespace(1), "sleep".as_ref(), &["1000".into()], &file)
            .unwrap();

    down::lab(layout).unwrap();
    assert!(!sleep.is_alive());
    assert!(!layout.dir.exists());
    let prefix = format!("hf{}-", layout.number);
    assert!(!namespaces().iter().any(|name| name.starts_with(&prefix)));
    assert!(!pool::loop_devices().unwrap().iter().any(|d| d.is_below(&layout.dir)));
    assert!(
        !fs::read_to_string("/proc/self/mounts").unwrap().contains(layout.dir.to_str().unwrap())
    );
    assert!(!Registry::default().list().unwrap().contains_key(&layout.number));
}

/// Leaves what a killed replicator does whose data directory is on an emulated disk: a volume's mount,
/// and a device that was attached in a mount namespace that is gone. Returns its backing file.
fn leave_orphan(layout: &Layout) -> String {
    let volume = uuid::Uuid::new_v4();
    let data = layout.data_dir(1);
    fs::create_dir_all(&data).unwrap();
    fs::write(layout.system_file(1), "").unwrap();
    let script = format!(
        "mount -t tmpfs tmpfs $0; point=$0/fuse/{volume}
         mkdir -p $point; mount -t tmpfs tmpfs $point; truncate -s 1M $point/{volume}.1
         unshare --mount losetup --find $point/{volume}.1"
    );
    exec::run("sh", &["-ec", &script, data.to_str().unwrap()]).unwrap();
    format!("/{volume}.1")
}

#[test]
fn down_detaches_the_volumes_of_a_mounted_data_directory_and_none_of_another_lab() {
    let is_attached = |file: &str| {
        pool::loop_devices().unwrap().iter().any(|device| device.backing.as_deref() == Some(file))
    };
    let lab = claim("own");
    let other_lab = claim("other");
    let own = leave_orphan(&lab.0);
    let other = leave_orphan(&other_lab.0);
    assert!(is_attached(&own));

    down::lab(&lab.0).unwrap();
    assert!(!is_attached(&own));
    assert!(is_attached(&other));
}

#[tokio::test(flavor = "multi_thread")]
async fn ledger_follows_postgres_to_another_node() {
    let lab = claim("pg");
    let layout = &lab.0;
    net::create_hub(layout).unwrap();
    for node in 1..=2 {
        net::create_node(layout, node).unwrap();
        fs::create_dir_all(layout.log_dir(node)).unwrap();
    }
    let device = pool::create(layout, 1, 1 << 30).unwrap();
    let volume = layout.node_dir(1).join("volume");
    fs::create_dir(&volume).unwrap();
    exec::run("mkfs.ext4", &["-q", device.to_str().unwrap()]).unwrap();
    exec::run("mount", &[device.to_str().unwrap(), volume.to_str().unwrap()]).unwrap();

    let mut first = Postgres::new(layout, 1, &volume).unwrap();
    first.init().await.unwrap();
    first.start().unwrap();
    first.wait_ready(Duration::from_secs(300)).await.unwrap();
    first.connect().await.unwrap().batch_execute(ledger::TABLE).await.unwrap();

    // The ledger client runs in this process, on a thread that enters the hub's namespace so that
    // it can reach the nodes.
    let dir = layout.dir.join("ledger");
    fs::create_dir(&dir).unwrap();
    let files = Files::new(&dir);
    files.set_target((layout.address(1), POSTGRES_PORT).into()).unwrap();
    let hub = fs::File::open(Layout::namespace_path(&layout.hub())).unwrap();
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let client = std::thread::spawn({
        let dir = dir.clone();
        move || {
            nix::sched::setns(hub, nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
            let runtime = tokio::runtime::Builder::new_multi_thread()
                .worker_threads(1)
                .enable_all()
                .build()
                .unwrap();
            let run = ledger::run(ledger::Arguments { dir, clients: 2 });
            runtime.block_on(async {
                tokio::select! {
                    _ = run => {}
                    _ = stopped => {}
                }
            });
        }
    });
    // The rows of the slower client: each one reconnects in its own time.
    let acknowledged_at = |node: u64| {
        let target = (layout.address(node), POSTGRES_PORT).into();
        let rows = ledger::acknowledged(&files, 2).unwrap();
        let of =
            |client| rows.iter().filter(|(row, _, at)| (row.0, *at) == (client, target)).count();
        of(0).min(of(1))
    };
    assert!(wait_until(Duration::from_secs(300), || acknowledged_at(1) > 20));

    // The node goes down: its server is killed unnoticed, and another one takes over the data.
    net::cut(layout, 1, net::Cut::All).unwrap();
    first.kill().unwrap();
    let mut second = Postgres::new(layout, 2, &volume).unwrap();
    second.start().unwrap();
    files.set_target((layout.address(2), POSTGRES_PORT).into()).unwrap();
    assert!(wait_until(Duration::from_secs(300), || acknowledged_at(2) > 20));
    drop(stop);
    client.join().unwrap();

    let connection = second.connect().await.unwrap();
    let present = connection.query("select client, seq from ledger", &[]).await.unwrap();
    let present = present
        .iter()
        .map(|row| {
            let client: i32 = row.get(0);
            let seq: i64 = row.get(1);
            (u32::try_from(client).unwrap(), u64::try_from(seq).unwrap())
        })
        .collect();
    let acknowledged = ledger::acknowledged(&files, 2).unwrap();
    let acknowledged = acknowledged.into_iter().map(|(row, ..)| row).collect();
    let verdict = ledger::compare(&ledger::sent(&files, 2).unwrap(), &acknowledged, &present);
    assert_eq!((verdict.lost, verdict.phantom), (vec![], vec![]));
    assert!(journal::read(&files.connections()).unwrap().len() >= 4);
    drop(connection);

    second.stop().unwrap();
    second.verify_checksums().await.unwrap();
    let left = in_network_namespace(&Layout::namespace_path(&layout.namespace(1))).unwrap();
    assert_eq!(left, [], "a killed server leaves no process");
}
