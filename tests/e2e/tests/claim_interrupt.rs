//! Ctrl-C in `holdfast claim move`, with a script in the place of kubectl.

use e2e::unused_dir;
use lab::daemons;
use serde_json::json;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

/// A cluster that has only `$VOLUME`. When a plan lists its claims, the user presses Ctrl-C.
const KUBECTL: &str = r#"#!/bin/bash
case "$*" in
  *" persistentvolumeclaims --all-namespaces") kill -INT $PPID; exec tail --pid=$PPID -f /dev/null ;;
  *" persistentvolumes --all-namespaces") echo "{\"items\": [$VOLUME]}" ;;
  *" persistentvolumes -- old") echo "$VOLUME" ;;
  *" get "*) echo '{"items": []}' ;;
esac
"#;

#[test]
fn ctrl_c_ends_the_plan_that_follows_a_continued_move() {
    let dir = unused_dir();
    fs::create_dir_all(&dir).unwrap();
    fs::write(dir.join("kubectl"), KUBECTL).unwrap();
    fs::set_permissions(dir.join("kubectl"), Permissions::from_mode(0o755)).unwrap();
    let status =
        json!({"namespace": "shop", "claim": "a", "from": "x", "to": "y", "phase": "Moved"});
    let pod = json!({"toolbox": {"image": "toolbox"}});
    let details = json!({"id": "1", "claimUid": "u", "size": "1Gi", "pod": pod});
    let annotations = json!({
        "holdfast.dev/move": status.to_string(),
        "move.holdfast.dev/details": details.to_string(),
    });
    let volume = json!({"metadata": {"name": "old", "annotations": annotations}});

    let mut command = Command::new(daemons::programs().unwrap().join(daemons::HOLDFAST));
    command.args(["claim", "move", "--context=any", "--namespace=shop", "--to=y"]);
    command.env("PATH", format!("{}:{}", dir.display(), std::env::var("PATH").unwrap()));
    let output = command.env("VOLUME", volume.to_string()).output().unwrap();
    fs::remove_dir_all(&dir).unwrap();
    assert_eq!(output.stdout, b"Claim shop/a is in class y.\n", "{output:?}");
    assert_eq!(output.status.code(), Some(130), "{output:?}");
}
