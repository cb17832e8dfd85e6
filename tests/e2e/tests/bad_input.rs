//! Bad input gets a clear error and does not disturb the cluster.

use e2e::{TestLab, differing_blocks, in_namespace, lab, volume};
use lab::exec::run;
use lab::kubelet::{self, Claim, Kubelet};
use lab::{Lab, pool};
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;
use tonic::Code;

const ANOTHER_CLUSTER: &str = "6f9619ff-8b86-4d01-b42d-00cf4fc964ff";

/// Runs the replicator, expects it to fail, and returns its error message.
fn error_of(lab: &Lab, args: &[&str]) -> String {
    let program = lab.programs.join("replicator");
    let mut all = vec!["180", program.to_str().unwrap()];
    all.extend(args);
    let error = run("timeout", &all).unwrap_err().to_string();
    assert!(!error.contains("status: 124"), "it did not exit: {error}");
    // Drop the command line, which also contains words that the tests search for.
    let (_, words) = error.split_once("replicator: ").unwrap();
    words.to_owned()
}

fn assert_contains_any(text: &str, words: &[&str]) {
    let lower = text.to_lowercase();
    assert!(words.iter().any(|word| lower.contains(word)), "{text:?} contains none of {words:?}");
}

/// Writes a variant of node 1's configuration with some values replaced, and returns its path.
fn config(lab: &Lab, name: &str, replace: &[(&str, String)]) -> String {
    let text = fs::read_to_string(lab::daemons::config_file(&lab.layout, 1)).unwrap();
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    for (key, value) in replace {
        // A node's address appears twice: as its own, and in the list of peers.
        let starts = format!("{key} = ");
        let mut found = lines.iter_mut().filter(|line| line.starts_with(&starts)).peekable();
        assert!(found.peek().is_some(), "no {key} in the configuration");
        found.for_each(|line| *line = format!("{starts}\"{value}\""));
    }
    let path = lab.layout.dir.join(name);
    fs::write(&path, lines.join("\n")).unwrap();
    path.to_str().unwrap().to_owned()
}

fn spare_device(lab: &Lab, name: &str) -> String {
    let file = lab.layout.dir.join(name);
    run("truncate", &["-s", "2G", file.to_str().unwrap()]).unwrap();
    pool::attach(&file).unwrap().to_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn foreign_or_busy_pool_is_rejected_and_left_unchanged() {
    let lab = lab(1).await.unwrap();
    let data = lab.layout.dir.join("other-data");
    let data = data.to_str().unwrap().to_owned();
    let other = |pool: &str, name: &str| {
        let socket = lab.layout.dir.join("other.sock").to_str().unwrap().to_owned();
        let replace = [
            ("pool", pool.to_owned()),
            ("data_dir", data.clone()),
            ("control_socket", socket),
            ("control_address", "127.0.0.1:17420".into()),
            ("data_address", "127.0.0.1:17421".into()),
        ];
        config(&lab, name, &replace)
    };

    let blank = spare_device(&lab, "blank");
    let output = error_of(&lab, &["--config", &other(&blank, "blank.toml")]);
    assert_contains_any(&output, &["pool init", "blank", "not a pool", "superblock"]);

    let foreign = spare_device(&lab, "foreign");
    run("mkfs.ext4", &["-q", &foreign]).unwrap();
    let output = error_of(&lab, &["pool", "init", "--pool", &foreign, "--cluster", &lab.cluster]);
    assert_contains_any(&output, &["not blank", "force", "in use", "foreign"]);
    run("fsck.ext4", &["-nf", &foreign]).unwrap();
    let output = error_of(&lab, &["--config", &other(&foreign, "foreign.toml")]);
    assert_contains_any(&output, &["pool", "superblock", "foreign"]);

    let theirs = spare_device(&lab, "theirs");
    let program = lab.programs.join("replicator");
    let init = ["pool", "init", "--pool", &theirs, "--cluster", ANOTHER_CLUSTER];
    run(program.to_str().unwrap(), &init).unwrap();
    let output = error_of(&lab, &["--config", &other(&theirs, "theirs.toml")]);
    assert_contains_any(&output, &["another cluster", "cluster"]);
    let output = error_of(&lab, &["pool", "init", "--pool", &theirs, "--cluster", &lab.cluster]);
    assert_contains_any(&output, &["not blank", "force", "already"]);
    let output = error_of(&lab, &["pool", "wipe", "--pool", &theirs, "--cluster", &lab.cluster]);
    assert_contains_any(&output, &["another cluster", "cluster"]);
    let wipe = ["pool", "wipe", "--pool", &theirs, "--cluster", ANOTHER_CLUSTER];
    run(program.to_str().unwrap(), &wipe).unwrap();
    let output = error_of(&lab, &["--config", &other(&theirs, "theirs.toml")]);
    assert_contains_any(&output, &["blank", "superblock"]);
    run(program.to_str().unwrap(), &init).unwrap();

    let used = fs::read_to_string(lab::daemons::config_file(&lab.layout, 1)).unwrap();
    let used = used.lines().find_map(|line| line.strip_prefix("pool = ")).unwrap();
    let used = used.trim_matches('"').to_owned();
    let output = error_of(&lab, &["--config", &other(&used, "used.toml")]);
    assert_contains_any(&output, &["in use", "locked", "busy", "another process"]);
    let output =
        error_of(&lab, &["pool", "init", "--force", "--pool", &used, "--cluster", &lab.cluster]);
    assert_contains_any(&output, &["in use", "locked", "busy", "another process"]);
    let output = error_of(&lab, &["pool", "wipe", "--pool", &used, "--cluster", &lab.cluster]);
    assert_contains_any(&output, &["in use", "locked", "busy", "another process"]);

    let absent = error_of(&lab, &["--config", &other("/dev/no-such-device", "absent.toml")]);
    assert_contains_any(&absent, &["/dev/no-such-device"]);
    lab.wait_ready([1]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_daemon_on_one_data_directory_is_refused() {
    let lab = lab(1).await.unwrap();
    let pool = spare_device(&lab, "second");
    let program = lab.programs.join("replicator");
    let init = ["pool", "init", "--pool", &pool, "--cluster", &lab.cluster];
    run(program.to_str().unwrap(), &init).unwrap();
    let socket = lab.layout.dir.join("second.sock").to_str().unwrap().to_owned();
    let replace = [
        ("pool", pool),
        ("control_socket", socket),
        ("control_address", "127.0.0.1:17420".into()),
        ("data_address", "127.0.0.1:17421".into()),
    ];
    let output = error_of(&lab, &["--config", &config(&lab, "second.toml", &replace)]);
    assert_contains_any(&output, &["in use", "locked", "another"]);
    let data = lab.layout.data_dir(1);
    assert_contains_any(&output, &[data.to_str().unwrap()]);
    lab.wait_ready([1]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn staging_a_volume_attached_elsewhere_fails_and_names_the_node() {
    let lab = lab(3).await.unwrap();
    let kubelet = Kubelet::new(&lab.layout, lab.controller_node);
    let claim = |name: &str, parameters: &[(&str, &str)]| Claim {
        name: name.into(),
        size: 64 << 20,
        fs_type: "ext4".into(),
        parameters: parameters.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect(),
        node: 1,
    };
    let volume = kubelet.create_volume(&claim("held", &[("repl", "2")])).await.unwrap();
    let again = kubelet.create_volume(&claim("held", &[("repl", "2")])).await.unwrap();
    assert_eq!(volume.volume_id, again.volume_id);
    kubelet.stage_once(1, &volume, "ext4").await.unwrap();
    kubelet.stage_once(1, &volume, "ext4").await.unwrap();
    for _ in 0..2 {
        let error = kubelet.stage_once(2, &volume, "ext4").await.unwrap_err();
        assert_eq!(kubelet::code(&error), Some(Code::FailedPrecondition), "{error:#}");
        assert_contains_any(&format!("{error:#}"), &["node n1"]);
    }
    for (parameters, words) in [
        (vec![("repl", "9")], vec!["repl"]),
        (vec![("repl", "two")], vec!["repl"]),
        (vec![("replicas", "2")], vec!["replicas"]),
        (vec![("repl", "2"), ("priority_io", "fastest")], vec!["priority_io"]),
    ] {
        let error = kubelet.create_volume(&claim("refused", &parameters)).await.unwrap_err();
        assert_eq!(kubelet::code(&error), Some(Code::InvalidArgument), "{parameters:?}: {error:#}");
        assert_contains_any(&format!("{error:#}"), &words);
    }
    let known = lab.client(1).unwrap().list_volumes(0, "").await.unwrap().volumes;
    assert_eq!(known.len(), 1, "a rejected call must create nothing");
    kubelet.unmount(1, &volume, e2e::TIMEOUT).await.unwrap();
    kubelet.unmount(1, &volume, e2e::TIMEOUT).await.unwrap();
    kubelet.delete_volume(&volume.volume_id).await.unwrap();
    kubelet.delete_volume(&volume.volume_id).await.unwrap();
    assert_eq!(lab.client(1).unwrap().list_volumes(0, "").await.unwrap().volumes.len(), 0);
}

/// Invalid byte sequences to send to a port.
fn garbage() -> Vec<Vec<u8>> {
    let noise: Vec<u8> =
        (0..8192_u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    vec![
        Vec::new(),
        vec![0; 1],
        vec![0; 4096],
        vec![0xff; 65_536],
        noise,
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n".to_vec(),
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\xff\xff\xff\xff\xff\xff\xff".to_vec(),
        b"PRI * HT".to_vec(),
        b"IHAVEOPT\x00\x00\x00\x07\xff\xff\xff\xff".to_vec(),
    ]
}

fn talk(mut stream: impl Read + Write, words: &[u8]) {
    // The server may close the connection at any point.
    let _ = stream.write_all(words);
    let _ = stream.read(&mut [0; 512]);
}

fn unix_ports(lab: &TestLab, nbd: &str) -> Vec<PathBuf> {
    vec![
        lab.layout.control_socket(1),
        lab.layout.csi_socket(1),
        lab.layout.controller_socket(lab.controller_node),
        PathBuf::from(nbd),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn garbage_and_idle_connections_on_every_port_are_harmless() {
    let lab = lab(3).await.unwrap();
    let id = volume(&lab, "disturbed", 64 << 20).await.unwrap().volume_id;
    let first = lab.local_client(1).unwrap();
    let attachment = first.attach_volume(&id, "nbd").await.unwrap();
    let uri = format!("nbd+unix:///{id}?socket={}", attachment.nbd_socket);

    let timeout = Some(Duration::from_millis(200));
    let mut silent_unix = Vec::new();
    for path in unix_ports(&lab, &attachment.nbd_socket) {
        silent_unix.push(UnixStream::connect(&path).unwrap());
        for words in garbage() {
            let stream = UnixStream::connect(&path).unwrap();
            stream.set_read_timeout(timeout).unwrap();
            stream.set_write_timeout(timeout).unwrap();
            talk(stream, &words);
        }
    }
    let ports: Vec<SocketAddr> = vec![
        lab.layout.control_address(1),
        lab.layout.data_address(1),
        lab.layout.control_address(2),
        lab.layout.data_address(2),
    ];
    let silent_tcp = in_namespace(&lab.layout.hub(), move || {
        let mut silent = Vec::new();
        for port in ports {
            silent.push(TcpStream::connect(port)?);
            for words in garbage() {
                let stream = TcpStream::connect(port)?;
                stream.set_read_timeout(timeout)?;
                stream.set_write_timeout(timeout)?;
                talk(stream, &words);
            }
        }
        Ok(silent)
    })
    .unwrap();

    // Everything works while the idle connections are still open.
    lab.wait_ready(1..=3).await.unwrap();
    let image = ["-f", "raw", uri.as_str(), "-c", "write -P 7 0 1M", "-c", "read -P 7 0 1M"];
    run("qemu-io", &image).unwrap();
    assert_eq!(differing_blocks(&lab, 1, &first, &id, 2).await.unwrap(), 0);
    drop((silent_unix, silent_tcp));
    first.detach_volume(&id).await.unwrap();
}
