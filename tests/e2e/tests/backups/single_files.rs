//! The commands of docs/tasks/backups/restore-file.md, with nbdfuse and the kernel's filesystems.

use super::support::{MIB, Site};

const SERVE: &str = "If you have no Kubernetes cluster";
const MOUNT: &str = "4. Mount the backup and copy the file";

/// Runs `script` while `serve` runs, and returns the bytes that the server has read from files.
fn while_serving(site: &Site, serve: &str, script: &str) -> u64 {
    let printed = site.sh(&format!(
        "unshare --mount bash -euo pipefail <<'END'
         exec 3>&1 >&2
         {} 3>&- & server=$!
         trap 'kill $server 2>/dev/null || true' EXIT
         until [ -S db.sock ]; do kill -0 $server; sleep 0.1; done
         {script}
         awk '/^rchar/ {{ print $2 }}' /proc/$server/io >&3
         kill $server; wait $server; [ ! -e db.sock ]\nEND",
        serve.trim()
    ));
    printed.parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn one_file_is_copied_without_fetching_the_others() {
    let site = Site::new(10 << 10).await;
    // The filesystem is mounted during the backup, so the file's name is only in its journal.
    site.sh("mkfs.ext4 -q -E lazy_journal_init $DB; mkdir live; seq 200000 >original
             unshare --mount bash -euc 'mount -o noinit_itable $DB live; head -c 100M /dev/urandom >live/other; sync -f live
               mkdir live/reports; dd if=original of=live/reports/2026.pdf conv=fsync; holdfast backup create db'");
    let state = "find target -printf '%p %T@\n'";
    let before = site.sh(state);

    let block = |heading: &str| lab::runbook::block(heading, 0).unwrap();
    let fetched = while_serving(&site, &block(SERVE), &block(MOUNT));
    site.sh("cmp 2026.pdf original");
    println!("fetched {fetched} bytes");
    assert!((1..20 * MIB).contains(&fetched), "{fetched}");
    assert_eq!(site.sh(state), before);

    site.sh("echo the passphrase of it >passphrase; truncate -s 4M original
             holdfast volume import secret -i original --key-file passphrase --repl 1; holdfast backup create secret");
    let serve = "holdfast backup serve secret --socket db.sock";
    site.refused(serve, "--passphrase-file");
    site.refused(&format!("{serve} --passphrase-file <(echo not its passphrase)"), "is wrong");
    while_serving(
        &site,
        &format!("{serve} --passphrase-file passphrase"),
        "qemu-img compare -f raw -F raw original 'nbd+unix:///?socket=db.sock'",
    );
}
