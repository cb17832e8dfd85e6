//! A volume is detached although a process on its node still holds it, and the next node can attach
//! it at once.

use e2e::{TIMEOUT, TestLab, lab};
use lab::kubelet::{Claim, Kubelet};
use proto::csi::Volume;
use std::collections::HashMap;
use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use tokio::time::{Instant, timeout};

/// A shell in its own mount namespace, which inherits all mounts.
struct OtherNamespace {
    shell: Child,
    output: BufReader<ChildStdout>,
}

impl OtherNamespace {
    fn new() -> Self {
        let mut shell = Command::new("unshare")
            .args(["--mount", "--propagation", "private", "sh"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let output = BufReader::new(shell.stdout.take().unwrap());
        Self { shell, output }
    }

    /// Runs a command line and returns the line that it prints.
    fn run(&mut self, line: &str) -> String {
        writeln!(self.shell.stdin.as_mut().unwrap(), "{line}").unwrap();
        let mut answer = String::new();
        self.output.read_line(&mut answer).unwrap();
        answer.trim_end().to_owned()
    }
}

impl Drop for OtherNamespace {
    fn drop(&mut self) {
        self.shell.kill().unwrap();
        self.shell.wait().unwrap();
    }
}

async fn volume(kubelet: &Kubelet, name: &str, fs_type: &str) -> Volume {
    let claim = Claim {
        name: name.into(),
        size: 320 << 20,
        fs_type: fs_type.into(),
        parameters: HashMap::new(),
        node: 1,
    };
    kubelet.create_volume(&claim).await.unwrap()
}

/// Waits for the volume's event about remaining users, and returns its message.
async fn left_behind(lab: &TestLab, volume: &str) -> String {
    let mut events = lab.local_client(1).unwrap().watch_events(0, volume).await.unwrap();
    loop {
        let event = timeout(TIMEOUT, events.message()).await.unwrap().unwrap().unwrap();
        if event.reason == "UsersLeftBehind" {
            return event.message;
        }
    }
}

fn freeze(path: &Path) {
    assert!(Command::new("fsfreeze").arg("--freeze").arg(path).status().unwrap().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn volume_moves_despite_remaining_users_on_the_old_node() {
    let lab = lab(2).await.unwrap();
    let kubelet = Kubelet::new(&lab.layout, lab.controller_node);
    for (fs_type, keeps_a_file) in [("ext4", true), ("xfs", false)] {
        let volume = volume(&kubelet, &format!("left-{fs_type}"), fs_type).await;
        let id = &volume.volume_id;
        let pod = kubelet.mount(1, &volume, fs_type, TIMEOUT).await.unwrap();
        fs::write(pod.join("ledger"), "row 1").unwrap();
        let mut namespace = OtherNamespace::new();
        assert_eq!(namespace.run("echo there"), "there");
        if keeps_a_file {
            let open = format!("exec 5>>{}; echo open", pod.join("late").display());
            assert_eq!(namespace.run(&open), "open");
        }
        freeze(&pod);

        // Kubelet calls both nodes at the same time. The new node must wait instead of failing.
        let begun = Instant::now();
        let (left, came) = tokio::join!(
            kubelet.unmount(1, &volume, TIMEOUT),
            kubelet.stage_once(2, &volume, fs_type)
        );
        left.unwrap();
        came.unwrap();
        println!(
            "{fs_type}: {:.1} s, file kept open: {keeps_a_file}",
            begun.elapsed().as_secs_f64()
        );
        let pod = kubelet.publish(2, &volume, fs_type).await.unwrap();
        assert_eq!(fs::read(pod.join("ledger")).unwrap(), b"row 1");
        fs::write(pod.join("ledger"), "row 2").unwrap();
        if keeps_a_file {
            let output = left_behind(&lab, id).await;
            assert!(output.contains(&format!("process {} (sh", namespace.shell.id())), "{output}");
            // Its writes now fail.
            let late = "dd if=/dev/zero of=/proc/self/fd/5 bs=4096 count=1 conv=fsync,notrunc 2>/dev/null; echo $?";
            assert_ne!(namespace.run(late), "0");
        }
        drop(namespace);
        kubelet.unmount(2, &volume, TIMEOUT).await.unwrap();
        let pod = kubelet.mount(1, &volume, fs_type, TIMEOUT).await.unwrap();
        assert_eq!(fs::read(pod.join("ledger")).unwrap(), b"row 2");
        kubelet.unmount(1, &volume, TIMEOUT).await.unwrap();
        kubelet.delete_volume(id).await.unwrap();
    }
}

/// Without Kubernetes: `holdfast volume detach`.
#[tokio::test(flavor = "multi_thread")]
async fn manual_detach_names_users_and_overrides_inherited_mounts() {
    let lab = lab(2).await.unwrap();
    let client = lab.local_client(1).unwrap();
    let id = e2e::volume(&lab, "by-hand", 64 << 20).await.unwrap().volume_id;
    let device = client.attach_volume(&id, "").await.unwrap().device;
    let at = lab.layout.target_path(1, "by-hand");
    fs::create_dir_all(&at).unwrap();
    let run = |program: &str, arguments: &[&str]| {
        let output = Command::new(program).args(arguments).output().unwrap();
        assert!(output.status.success(), "{program} {arguments:?}: {output:?}");
    };
    let point = at.to_str().unwrap();
    run("mkfs.ext4", &["-q", &device]);
    run("mount", &[&device, point]);
    let refused = client.detach_volume(&id).await.unwrap_err();
    assert!(refused.to_string().contains(&format!("mounted at {point}")), "{refused}");
    let mut namespace = OtherNamespace::new();
    assert_eq!(namespace.run("echo there"), "there");
    run("umount", &[point]);
    client.detach_volume(&id).await.unwrap();
    let output = left_behind(&lab, &id).await;
    assert!(output.contains(&format!("process {} (sh", namespace.shell.id())), "{output}");
    lab.local_client(2).unwrap().attach_volume(&id, "").await.unwrap();
}
