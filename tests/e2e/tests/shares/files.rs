//! Kinds of files and modes for which NFS-Ganesha or the shim has code of its own.

use super::support::{lab, mounted};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn special_files_and_modes_are_the_same_on_both_nodes() {
    let Some(lab) = lab().await else { return };
    let share = mounted(&lab, "shared", "ext4").await;
    let cases = [
        ("mkfifo pipe; chmod 640 pipe; chown 7 pipe", "stat -c %F:%a:%u pipe", "fifo:640:7\n"),
        ("mknod null c 1 3; chmod 600 null", "stat -c %t:%T:%a null", "1:3:600\n"),
        ("echo text >file; ln -s file soft; chown -h 7 soft", "cat soft", "text\n"),
        ("ln file hard; ln soft other", "cat hard other", "text\ntext\n"),
        ("mkdir sticky; chmod 1644 sticky", "stat -c %a sticky; rmdir sticky", "1644\n"),
    ];
    let mut failures = Vec::new();
    for (create, examine, expected) in cases {
        let created = share.sh(1, create).await;
        match created.and(share.sh(2, examine).await) {
            Ok(output) => assert_eq!(output, expected, "{create}"),
            Err(error) => failures.push(format!("{error:#}")),
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}
