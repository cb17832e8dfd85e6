//! A pool's disk under the standard tools, and reading it while nothing runs.

use super::support::{SIZE, create, read, write};
use lab::Lab;
use serde_json::Value;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};

const LABEL: &str = "If the disk has new partitions or a filesystem";
const VERIFY: &str = "1. List and verify the volumes on the disk";
const EXPORT: &str = "2. Export a volume from the disk";
const POOL_BYTES: u64 = 256 << 20;

/// Runs commands in the lab's directory, with `$POOL` set to the pool device of node 1.
struct Shell(String);

impl Shell {
    fn new(lab: &Lab) -> Self {
        let config = fs::read_to_string(lab::daemons::config_file(&lab.layout, 1)).unwrap();
        let pool = config.lines().find_map(|line| line.strip_prefix("pool = ")).unwrap();
        let environment = lab.shell_environment();
        let dir = lab.layout.dir.display();
        Self(format!("{environment}\ncd '{dir}'\nPOOL={pool}\nCLUSTER={}", lab.cluster))
    }

    #[track_caller]
    fn run(&self, script: &str) -> String {
        lab::exec::run("bash", &["-ec", &format!("{}\n{script}", self.0)]).unwrap()
    }

    #[track_caller]
    fn prints(&self, script: &str, text: &str) {
        let printed = self.run(script);
        assert!(printed.contains(text), "{script}: {printed}");
    }

    #[track_caller]
    fn refuses(&self, command: &str, text: &str) {
        self.prints(&format!("! {command} 2>&1"), text);
    }

    fn runbook(&self, section: &str, block: usize) -> String {
        lab::runbook::run(&self.0, section, block).unwrap()
    }

    fn show(&self) -> Value {
        serde_json::from_str(&self.run("replicator pool show --pool $POOL --json")).unwrap()
    }

    #[track_caller]
    fn assert_labelled(&self, device: &str) {
        self.prints(&format!("blkid --probe {device}"), "PTTYPE=\"gpt\"");
        self.prints(&format!("wipefs {device}"), "gpt");
        self.prints(&format!("sgdisk --verify {device}"), "No problems found");
        self.prints(&format!("sfdisk --dump {device}"), "686F6C64-6661-4374-B0A7-5D1E9C3F82E4");
        assert_eq!(self.run(&format!("sfdisk --dump {device} 2>&1 >/dev/null")), "");
    }
}

fn assert_image(lab: &Lab, name: &str, byte: u8) {
    let path = lab.layout.dir.join(name);
    let mut wanted = vec![0; SIZE as usize];
    wanted[..4 << 20].fill(byte);
    assert!(fs::read(&path).unwrap() == wanted, "{name} differs");
    assert!(fs::metadata(&path).unwrap().blocks() * 512 < 5 << 20, "{name} is not sparse");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pool_is_visible_to_partitioning_tools_and_survives_them() {
    let lab = e2e::lab_with_pools(1, POOL_BYTES).await.unwrap();
    let shell = Shell::new(&lab);
    let volume = create(&lab, "db", &[1]).await;
    write(&lab, 1, &volume, 7).await;
    shell.run("holdfast volume detach db");
    let init = "replicator pool init --cluster $CLUSTER --pool";
    for (accident, state) in [
        ("wipefs --all $POOL", "pool"),
        ("echo label: gpt | sfdisk --no-reread $POOL", "pool"),
        ("sgdisk --zap-all $POOL; sgdisk --clear $POOL", "pool"),
        ("dd if=/dev/zero of=$POOL bs=1M count=3 conv=fsync", "pool"),
        ("sgdisk --clear --new 1:0:0 $POOL", "overwritten"),
    ] {
        lab.kill(1).unwrap();
        assert_eq!(shell.show()["notes"].to_string().matches("partition table").count(), 0);
        shell.assert_labelled("$POOL");
        shell.run(accident);
        assert_eq!(shell.show()["state"], state, "{accident}");
        shell.refuses(&format!("{init} $POOL"), "must be forced");
        assert!(shell.runbook(LABEL, 0).contains(&volume));
        if state == "overwritten" {
            shell.refuses(&format!("{init} $POOL --if-needed"), "does not write to it");
            shell.runbook(LABEL, 1);
        }
        lab.start(1).unwrap();
        lab.wait_ready([1]).await.unwrap();
    }
    assert_eq!(read(&lab, 1, &volume).await, 7);
    shell.run("holdfast volume detach db");
    lab.kill(1).unwrap();
    shell.run("replicator pool wipe --pool $POOL --cluster $CLUSTER");
    assert_eq!(shell.show()["state"], "blank");
    assert_eq!(shell.run("wipefs $POOL"), "");
    shell.run("mkfs.ext4 -q $POOL");
    assert_eq!(shell.show()["state"], "foreign");

    // The lab's devices have 4096-byte sectors, and a file has 512-byte sectors.
    shell.run(&format!("truncate -s 32M file; {init} file; dd if=file of=partition bs=1M skip=1"));
    shell.assert_labelled("file");
    shell.refuses(&format!("{init} partition --if-needed"), "name the whole disk");
}

#[tokio::test(flavor = "multi_thread")]
async fn volumes_are_exported_from_the_read_only_disk_of_a_crashed_node() {
    let lab = e2e::lab_with_pools(1, POOL_BYTES).await.unwrap();
    let mut shell = Shell::new(&lab);
    shell.run("echo the-right-passphrase >passphrase; echo the-wrong-passphrase >wrong");
    shell.run("holdfast volume create vault --size 64Mi --repl 1 --key-file passphrase");
    let socket = lab.layout.control_socket(1);
    let local = format!("holdfast --json --endpoints unix://{}", socket.display());
    let attached = shell.run(&format!("{local} volume attach vault --key-file passphrase"));
    let device = &serde_json::from_str::<Value>(&attached).unwrap()["device"];
    shell.run(&format!("head -c 4M /dev/zero | tr '\\0' '\\3' | dd of={device} bs=1M conv=fsync"));
    let volume = create(&lab, "db", &[1]).await;
    write(&lab, 1, &volume, 1).await;
    shell.run("holdfast snapshot create nightly --volume db");
    write(&lab, 1, &volume, 2).await;
    shell.refuses("replicator pool verify --pool $POOL", "in use");
    // A replica is created only after the catalog lists it, and thereby the snapshot too.
    create(&lab, "last", &[1]).await;
    lab.crash(1).unwrap();
    assert_eq!(shell.show()["volumes"][0]["in_sync"], true);

    // The lab removes all loop devices over files in its directory.
    let device =
        shell.run("dd if=$POOL of=disk bs=1M iflag=direct conv=sparse; losetup -rf --show disk");
    shell.0 += &format!("\nPOOL={device}");
    assert!(shell.runbook(VERIFY, 0).contains("No damaged data"));
    shell.runbook(EXPORT, 0);
    for (name, byte) in [("nightly.raw", 1), ("db.raw", 2), ("vault.raw", 3)] {
        assert_image(&lab, name, byte);
    }

    let disk = lab.layout.dir.join("disk");
    let block = fs::read(&disk).unwrap().chunks(4096).position(|block| block == [1; 4096]).unwrap();
    File::options()
        .write(true)
        .open(disk)
        .unwrap()
        .write_all_at(&[9], block as u64 * 4096)
        .unwrap();
    let files = shell.run("ls -A");
    let export = "replicator pool export --pool $POOL";
    for (arguments, error) in [
        ("--volume vault -o new", "--key-file"),
        ("--volume vault -o new --key-file wrong", "passphrase is wrong"),
        ("--volume db -o new --key-file passphrase", "not encrypted"),
        ("--volume other -o new", "has no volume"),
        ("--volume db -o disk", "never overwritten"),
        ("--snapshot nightly -o new", "--skip-damaged"),
    ] {
        shell.refuses(&format!("{export} {arguments}"), error);
    }
    shell.prints(&format!("{export} --volume {volume} -o new --dry-run"), "Would write");
    assert_eq!(shell.run("ls -A"), files);
    shell.refuses("replicator pool verify --pool $POOL", "damaged: 4096 bytes");
    shell.prints(&format!("{export} --snapshot nightly -o new --skip-damaged"), "4 KiB damaged");
    assert_eq!(shell.run("cmp -l new nightly.raw | wc -l").trim(), "4096");
}
