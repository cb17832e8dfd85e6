//! Compares `holdfast backup` with stock restic, which reads a clone of the same volume as a block
//! device and uses the same MinIO ("Backups" in docs/internals/benchmarks.md).

use crate::{fio, volumes};
use anyhow::Result;
use lab::Lab;
use lab::layout::Layout;
use std::time::Instant;

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts");
const BUCKET: &str = "s3:http://127.0.0.1:9000/backups";

#[derive(clap::Args)]
pub struct Arguments {
    /// Size of the volume in MiB. A run needs eight times as much free space.
    #[arg(long, default_value_t = 4096, value_parser = clap::value_parser!(u64).range(16..=1 << 20))]
    mib: u64,
}

/// Runs commands in the network namespace of node 3, so that MinIO ends with the lab.
struct Shell<'a> {
    lab: &'a Lab,
    path: String,
}

impl Shell<'_> {
    async fn run(&self, script: &str) -> Result<String> {
        let layout = &self.lab.layout;
        let mut command = tokio::process::Command::new("nsenter");
        command.arg(format!("--net={}", Layout::namespace_path(&layout.namespace(3)).display()));
        command.args(["bash", "-o", "pipefail", "-c", script]).current_dir(&layout.dir);
        command.envs(self.lab.variables()).envs([
            ("PATH", self.path.as_str()),
            ("NO_PROXY", "127.0.0.1"),
            ("AWS_ACCESS_KEY_ID", "tester"),
            ("AWS_SECRET_ACCESS_KEY", "only-for-tests"),
            ("HOLDFAST_BACKUP_TARGET", &format!("{BUCKET}/holdfast")),
            ("HOLDFAST_BACKUP_KEY_FILE", "key"),
            ("RESTIC_REPOSITORY", &format!("{BUCKET}/restic")),
            ("RESTIC_PASSWORD_FILE", "key"),
            ("RESTIC_CACHE_DIR", "cache"),
        ]);
        lab::exec::run_async(command).await
    }

    async fn measure(&self, title: &str, script: &str) -> Result<String> {
        nix::unistd::sync();
        let began = Instant::now();
        let output = self.run(script).await?;
        println!("{title}: {:.1?}", began.elapsed());
        Ok(output)
    }

    async fn back_up_with_both(&self, title: &str) -> Result<()> {
        let clone = volumes::create(self.lab, "clone", "--from-volume db")?;
        let script = format!("dd if={clone} bs=4M iflag=direct | restic backup --stdin");
        self.measure(&format!("{title}, restic"), &script).await?;
        volumes::remove(self.lab, "clone")?;

        let script = "holdfast --json backup create db";
        let output = self.measure(&format!("{title}, holdfast"), script).await?;
        let [backup]: [Transferred; 1] = serde_json::from_str(&output)?;
        println!(
            "  read {} MiB, uploaded {} MiB",
            backup.read_bytes >> 20,
            backup.uploaded_bytes >> 20
        );
        Ok(())
    }
}

#[derive(serde::Deserialize)]
struct Transferred {
    read_bytes: u64,
    uploaded_bytes: u64,
}

pub async fn run(Arguments { mib }: Arguments) -> Result<()> {
    // A lab has no route to the outside, so everything that `s3-server` needs is downloaded first.
    let tools =
        lab::exec::run(&format!("{SCRIPTS}/tools"), &["restic", "weed", "minio", "rclone"])?;
    let lab = e2e::lab_with_pools(3, (4 * mib + 4096) << 20).await?;
    let path = format!("{}:{}:{}", lab.programs.display(), tools.trim(), std::env::var("PATH")?);
    let shell = Shell { lab: &lab, path };
    std::fs::write(lab.layout.dir.join("key"), "benchmark")?;
    shell.run(&format!("'{SCRIPTS}/s3-server' minio minio && restic init")).await?;

    let size = format!("--size {mib}MiB");
    let device = volumes::create(&lab, "db", &size)?;
    let write = format!("{} --refill_buffers --buffer_compress_percentage=50", fio::FILL);
    fio::direct(&device, &write)?;
    shell.back_up_with_both("first backup").await?;
    let changed = mib.div_ceil(100);
    fio::direct(&device, &format!("{write} --offset={}M --size={changed}M", mib / 40))?;
    shell.back_up_with_both(&format!("{changed} MiB changed")).await?;

    let copy = volumes::create(&lab, "copy", &size)?;
    let sink = format!("dd of={copy} bs=4M iflag=fullblock oflag=direct conv=fsync");
    shell.measure("restore, restic", &format!("restic dump latest stdin | {sink}")).await?;
    volumes::remove(&lab, "copy")?;
    shell.measure("restore, holdfast", "holdfast backup restore db --name restored").await?;
    Ok(())
}
