//! A lab with a key, a target and the volume `db`.

use e2e::TestLab;
use lab::layout::Layout;
use serde_json::Value;
use std::process::{Child, Command, Stdio};

pub const MIB: u64 = 1 << 20;
pub const S3: &str = "s3:http://127.0.0.1:9000/backups/lab";
const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts");

pub struct Site {
    pub lab: TestLab,
    /// Relative to the lab's directory.
    pub target: &'static str,
    tools: String,
    device: String,
}

impl Site {
    /// `db` is attached to node 1.
    pub async fn new(size_mib: u64) -> Self {
        let tools = lab::exec::run(
            &format!("{SCRIPTS}/tools"),
            &["restic", "weed", "minio", "mc", "rclone"],
        );
        let tools = tools.unwrap().trim().to_owned();
        let lab = e2e::lab(3).await.unwrap();
        let volume = e2e::volume(&lab, "db", size_mib * MIB).await.unwrap();
        let device =
            lab.local_client(1).unwrap().attach_volume(&volume.volume_id, "").await.unwrap().device;
        let site = Self { lab, target: "target", tools, device };
        site.sh("echo ' the key' >backup.key");
        site
    }

    /// Points the following commands at another target.
    pub fn use_target(&mut self, target: &'static str) {
        self.target = target;
    }

    /// Runs in the hub's network namespace, whose processes end with the lab. `$DB` is the device.
    fn command(&self, script: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", Layout::namespace_path(&self.lab.layout.hub()).display()));
        command.args([
            "bash",
            "-euo",
            "pipefail",
            "-c",
            &format!("{}\n{script}", self.lab.shell_environment()),
        ]);
        command
            .current_dir(&self.lab.layout.dir)
            .env("PATH", format!("/usr/bin:/usr/sbin:{}:{SCRIPTS}", self.tools))
            // rclone does not start with it.
            .env_remove("AWS_CA_BUNDLE")
            .envs([
                ("DB", self.device.as_str()),
                ("HOLDFAST_BACKUP_TARGET", self.target),
                ("HOLDFAST_BACKUP_KEY_FILE", "backup.key"),
                ("RESTIC_REPOSITORY", self.target),
                ("RESTIC_PASSWORD_FILE", "backup.key"),
                ("RESTIC_CACHE_DIR", "."),
                ("AWS_ACCESS_KEY_ID", "tester"),
                ("AWS_SECRET_ACCESS_KEY", "only-for-tests"),
                ("NO_PROXY", "127.0.0.1"),
            ]);
        command
    }

    /// Starts `holdfast backup ARGUMENTS`.
    pub fn spawn(&self, arguments: &str) -> Child {
        self.command(&format!("exec holdfast backup {arguments} >>spawned.log 2>&1"))
            .stdin(Stdio::null())
            .spawn()
            .unwrap()
    }

    pub fn sh(&self, script: &str) -> String {
        let output = self.command(script).output().unwrap();
        let [out, error] =
            [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        assert!(output.status.success(), "{script}: {out}{error}");
        out.trim().to_owned()
    }

    pub fn refused(&self, script: &str, words: &str) {
        let printed = self.sh(&format!("! {script} 2>&1"));
        assert!(printed.contains(words), "{script}: {printed}");
    }

    pub fn backup(&self, arguments: &str) -> Vec<Value> {
        serde_json::from_str(&self.sh(&format!("holdfast --json backup {arguments}"))).unwrap()
    }

    /// Writes random data to `db`.
    pub fn write(&self, at_mib: u64, mib: u64) {
        self.sh(&format!("dd if=/dev/urandom of=$DB bs=1M seek={at_mib} count={mib} iflag=fullblock oflag=direct conv=fsync"));
    }

    pub fn checksum(&self, volume: &str) -> String {
        self.sh(&format!("holdfast volume export {volume} -o - | cksum"))
    }

    /// The checksum of what a backup restores to.
    pub fn restored(&self, backup: &str) -> String {
        self.backup(&format!("restore {backup} --name copy"));
        let checksum = self.checksum("copy");
        self.sh("holdfast volume delete copy");
        checksum
    }

    pub fn kill_server(&self, pid: &str) {
        self.sh(&format!(
            "kill -9 {pid}; while ss -Hltn sport = 9000 | grep -q .; do sleep 0.05; done"
        ));
    }

    /// Runs a block of a page in docs/tasks/backups.
    pub fn documented(&self, section: &str, index: usize) {
        self.sh(&lab::runbook::block(section, index).unwrap().replace("/mnt/backups", self.target));
    }
}
