//! Backups, restores and pruning under `kill -9`, and with a target that is away or full.
//! `HOLDFAST_ROUNDS` sets the number of rounds.

use super::support::{S3, Site};
use core::time::Duration;
use std::collections::BTreeMap;

const SIZE_MIB: u64 = 24;
/// Detached threads of `rustic_core` can panic here after it has returned an error. Nobody waits for their results.
const PANIC_AFTER_AN_ERROR: &str = "rustic_core-0.13.0/src/blob/tree.rs:676:";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Kill,
    /// The share is replaced by its empty mount point.
    Unmount,
    Full,
    KillServer,
}

struct Rounds {
    site: Site,
    /// Where the target's objects are.
    folder: &'static str,
    server: String,
    random: kit::Rng,
    /// The checksum of each listed backup.
    listed: BTreeMap<String, String>,
}

impl Rounds {
    /// Injects `fault` at a random time after the command has taken its lock. Returns whether it failed.
    async fn disturb(&mut self, command: &str, fault: Fault) -> bool {
        let site = &self.site;
        let locks = || {
            Vec::from_iter(
                site.lab
                    .layout
                    .dir
                    .join(self.folder)
                    .join("locks")
                    .read_dir()
                    .into_iter()
                    .flatten()
                    .flatten()
                    .map(|entry| entry.file_name()),
            )
        };
        let before = locks();
        site.sh(": >spawned.log");
        let mut child = site.spawn(command);
        while locks().iter().all(|lock| before.contains(lock))
            && child.try_wait().unwrap().is_none()
        {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let scale = 16 << self.random.below(7);
        tokio::time::sleep(Duration::from_millis(self.random.below(scale))).await;
        let dir = &site.lab.layout.dir;
        match fault {
            Fault::Kill => child.kill().unwrap(),
            Fault::Unmount => nix::mount::umount2(&dir.join("target"), nix::mount::MntFlags::MNT_DETACH).unwrap(),
            Fault::Full => drop(site.sh("mount -o remount,nr_blocks=$(($(stat -f -c '%b - %f' share) + 1)) share || cat /dev/zero >share/filler || true")),
            Fault::KillServer => {
                site.kill_server(&self.server);
                self.server = site.sh("s3-server minio minio");
            }
        }
        let status = child.wait().unwrap();
        match fault {
            Fault::Unmount => drop(site.sh("mount --bind share target")),
            Fault::Full => drop(site.sh("rm -f share/filler; mount -o remount,size=256M share")),
            Fault::Kill | Fault::KillServer => {}
        }
        let printed = site.sh("cat spawned.log");
        for line in printed.lines().filter(|line| line.contains("panicked")) {
            let harmless = line.contains(PANIC_AFTER_AN_ERROR) && status.code() == Some(1);
            assert!(harmless, "{command} under {fault:?} ended with {status}: {printed}");
        }
        !status.success()
    }

    /// Restores each new backup, and checks all.
    fn verify(&mut self) {
        let ids = Vec::from_iter(
            self.site.backup("list").iter().map(|backup| backup["id"].as_str().unwrap().to_owned()),
        );
        self.listed.retain(|id, _| ids.contains(id));
        for id in ids {
            self.listed.entry(id).or_insert_with_key(|id| {
                let checksum = self.site.checksum("db");
                assert_eq!(self.site.restored(id), checksum);
                checksum
            });
        }
        assert_eq!(self.site.backup("check").len(), 0);
    }

    async fn run(&mut self, rounds: usize, faults: &[Fault]) {
        let mut outcomes = BTreeMap::<_, [u32; 2]>::new();
        self.site.backup("create db");
        self.verify();
        for round in 0..rounds {
            let operation = ["backup", "prune", "restore"][round % 3];
            let fault = faults[round / 3 % faults.len()];
            let failed = match operation {
                "backup" => {
                    self.site.write(self.random.below(SIZE_MIB / 2), SIZE_MIB / 2);
                    let failed = self.disturb("create db", fault).await;
                    if failed && self.random.below(4) > 0 {
                        self.site.backup("create db");
                    }
                    failed
                }
                "prune" => self.disturb("prune --keep-last 2 --yes", fault).await,
                _ => {
                    let (id, checksum) = self.listed.clone().pop_first().unwrap();
                    let command = format!("restore {id} --name copy");
                    let failed = self.disturb(&command, fault).await;
                    if failed {
                        // It is refused if the last data had arrived. An incomplete volume has no checksum.
                        self.site.sh(&format!(
                            "holdfast backup {command} || holdfast backup {command} || true"
                        ));
                    }
                    assert_eq!(self.site.checksum("copy"), checksum);
                    self.site.sh("holdfast volume delete copy");
                    failed
                }
            };
            outcomes.entry((operation, fault)).or_default()[usize::from(failed)] += 1;
            if operation != "restore" {
                self.verify();
            }
        }
        println!("{}: [finished, interrupted]: {outcomes:?}", self.site.target);
        self.listed.iter().for_each(|(id, checksum)| assert_eq!(self.site.restored(id), *checksum));
        self.site
            .sh("holdfast backup create db && restic check && holdfast backup delete db --yes");
        // MinIO has one such file for each object, and keeps others of its own after a kill.
        let objects = if self.site.target == S3 { "-name xl.meta" } else { "-type f" };
        // A partly written lock is deleted after five minutes.
        let left = self.site.sh(&format!("find {} {objects} ! -path '*/locks/*#*'", self.folder));
        assert_eq!(left.lines().count(), 3, "the configuration, the key and the catalog: {left}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn every_listed_backup_restores_and_nothing_is_left_behind() {
    let count: usize =
        std::env::var("HOLDFAST_ROUNDS").map_or(200, |rounds| rounds.parse().unwrap());
    let site = Site::new(SIZE_MIB).await;
    site.write(0, SIZE_MIB);
    let server = site.sh("mkdir share target; mount -t tmpfs -o size=256M share share; mount --bind share target; s3-server minio minio");
    let mut rounds = Rounds {
        site,
        folder: "share",
        server,
        random: kit::Rng::from_seed(0),
        listed: BTreeMap::new(),
    };
    rounds.run(count - count / 4, &[Fault::Kill, Fault::Unmount, Fault::Full]).await;
    rounds.site.sh("umount target share");
    rounds.site.use_target(S3);
    rounds.folder = "minio/data/backups/lab";
    rounds.run(count / 4, &[Fault::KillServer, Fault::Kill]).await;
    assert_eq!(
        rounds.site.sh("holdfast --json snapshot list | jq length"),
        "2",
        "one base for each target"
    );
}
