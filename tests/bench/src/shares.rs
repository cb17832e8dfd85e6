//! Compares a shared volume with a plain NFS-Ganesha that exports the same filesystem from the same
//! node: with Ganesha's defaults, and without the relay, TLS and the shim. The two take turns.

use anyhow::Result;
use lab::Plan;
use lab::shares::{self, Share, sh};
use std::path::PathBuf;

const SERVER: u64 = 1;
const PLAIN_MOUNT: &str = "/run/plain";

#[derive(clap::Args)]
pub struct Arguments {
    /// Size of the large file, in MiB.
    #[arg(long, default_value_t = 128, value_parser = clap::value_parser!(u32).range(1..=512))]
    mib: u32,
    /// Number of small files, which are written, read and deleted.
    #[arg(long, default_value_t = 100)]
    files: u32,
    /// Repetitions, of which the median is printed.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
}

struct Case {
    name: &'static str,
    /// MiB or files.
    amount: u32,
    script: String,
}

fn cases(arguments: &Arguments) -> [Case; 3] {
    let Arguments { mib, files, .. } = *arguments;
    // Zeros would never reach the disk (R24).
    let write =
        format!("yes | dd of=large bs=1M count={mib} iflag=fullblock conv=fsync status=none");
    let read = "dd if=large of=/dev/null bs=1M status=none".to_owned();
    let small = format!(
        "for n in $(seq {files}); do printf %4096s >small-$n; done; cat small-* >/dev/null; rm small-*"
    );
    [
        Case { name: "large writes, MiB/s", amount: mib, script: write },
        Case { name: "large reads, MiB/s", amount: mib, script: read },
        Case { name: "small files per second", amount: files, script: small },
    ]
}

async fn start_plain_server(share: &Share) -> Result<()> {
    let ganesha = shares::ganesha()?.display().to_string();
    let export = share.server_dir(SERVER).join("export");
    let script = format!(
        r#"mkdir {export:?}/plain {export:?}/holdfast /run/recovery
        echo 'NFS_CORE_PARAM {{ Protocols = 4; Enable_UDP = false; Enable_RQUOTA = false;
                Plugins_Dir = "{ganesha}/lib"; }}
            NFSv4 {{ Graceless = true; Only_Numeric_Owners = true; UseGetpwnam = true;
                RecoveryRoot = "/run/recovery"; }}
            NFS_KRB5 {{ Active_krb5 = false; }}
            EXPORT {{ Export_Id = 1; Path = {export:?}; Pseudo = /; Access_Type = RW; Squash = None;
                SecType = sys; FSAL {{ Name = VFS; }} }}' >/run/plain.conf
        {ganesha}/ganesha.nfsd -F -f /run/plain.conf -L STDERR -p /run/plain.pid &
        until ss -ltn | grep -q :2049; do kill -0 $!; sleep 0.5; done"#
    );
    sh(&share.lab, SERVER, &script).await.map(drop)
}

/// One of the two exports, as a client sees it.
struct Contender {
    /// Its directory in the volume.
    name: &'static str,
    mount: PathBuf,
    /// For each case, the result of each round.
    rates: [Vec<f64>; 3],
}

impl Contender {
    async fn run_round(&mut self, share: &Share, client: u64, cases: &[Case]) -> Result<()> {
        let directory = self.mount.join(self.name);
        let on_server = share.server_dir(SERVER).join("export").join(self.name);
        for (case, rates) in cases.iter().zip(&mut self.rates) {
            let timed = format!(
                "cd {directory:?}; start=$(date +%s%N); {}; echo $(($(date +%s%N) - start))",
                case.script
            );
            let nanoseconds: f64 = sh(&share.lab, client, &timed).await?.trim().parse()?;
            rates.push(f64::from(case.amount) * 1e9 / nanoseconds);
            for (node, path) in [(client, &directory), (SERVER, &on_server)] {
                sh(&share.lab, node, &format!("dd if={path:?}/large iflag=nocache count=0"))
                    .await?;
            }
        }
        sh(&share.lab, client, &format!("rm {directory:?}/large")).await.map(drop)
    }

    fn median(&mut self, case: usize) -> f64 {
        let rates = &mut self.rates[case];
        rates.sort_by(f64::total_cmp);
        rates[rates.len() / 2]
    }
}

pub async fn run(arguments: Arguments) -> Result<()> {
    let lab =
        e2e::lab_with(Plan { machine_mib: Some(1024), ..shares::plan(e2e::plan(3))? }).await?;
    let share = Share::create(&lab, "bench", "ext4").await?;
    let plugin = "awk '/RssAnon/ { print $2 }' /proc/$(cat /run/csi-node.pid)/status";
    let plugin_before: f64 = sh(&lab, SERVER, plugin).await?.trim().parse()?;
    share.mount(SERVER).await?;
    let idle = share.ganesha_memory(SERVER).await?;
    start_plain_server(&share).await?;
    let cases = cases(&arguments);
    println!("| client | workload | plain Ganesha | Holdfast | ratio |\n|---|---|---|---|---|");
    for (client, place) in [(2, "on another node"), (SERVER, "on the server")] {
        share.mount(client).await?;
        let address = lab.layout.address(SERVER);
        let mount = format!(
            "hostname n{client}; mkdir {PLAIN_MOUNT}
             mount -i -t nfs4 -o vers=4.1,addr={address} {address}:/ {PLAIN_MOUNT}"
        );
        sh(&lab, client, &mount).await?;
        let mut plain =
            Contender { name: "plain", mount: PLAIN_MOUNT.into(), rates: Default::default() };
        let mut holdfast =
            Contender { name: "holdfast", mount: share.path(client), rates: Default::default() };
        for _ in 0..arguments.rounds {
            plain.run_round(&share, client, &cases).await?;
            holdfast.run_round(&share, client, &cases).await?;
        }
        for (index, case) in cases.iter().enumerate() {
            let theirs = plain.median(index);
            let ours = holdfast.median(index);
            println!(
                "| {place} | {} | {theirs:.1} | {ours:.1} | {:.2} |",
                case.name,
                ours / theirs
            );
        }
    }
    let plugin_after: f64 = sh(&lab, SERVER, plugin).await?.trim().parse()?;
    println!(
        "\nGanesha: {} MB when idle, {} MB at its peak. csi-node's heap: {:+.0} MB.",
        idle / 1_000_000,
        share.ganesha_memory(SERVER).await? / 1_000_000,
        (plugin_after - plugin_before) * 1024.0 / 1e6
    );
    Ok(())
}
