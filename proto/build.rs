//! Generates the Rust side of the protocol files.
use std::{env, path::PathBuf};

/// Messages that describe a cluster. Support archives store them as JSON.
const STORED: &[&str] = &[
    "Attachment",
    "BackupSummary",
    "BrokenPath",
    "ByteSpan",
    "DeadMount",
    "Diagnostics",
    "Event",
    "Filesystem",
    "GetClusterResponse",
    "GetNodeResponse",
    "Latency",
    "Link",
    "LostBlocks",
    "Migration",
    "Node",
    "Notice",
    "Orphan",
    "Pool",
    "SalvagePlan",
    "Replica",
    "ReplicaProgress",
    "Segment",
    "Share",
    "ShareClient",
    "Snapshot",
    "StalledJob",
    "Task",
    "Tls",
    "Volume",
];
/// Their enum fields, which are stored by name.
const STORED_ENUMS: &[(&str, &str)] = &[
    ("BrokenPath.fault", "PathFault"),
    ("Event.kind", "EventKind"),
    ("Event.step", "FailoverStep"),
    ("Node.raft_role", "RaftRole"),
    ("Node.state", "NodeState"),
    ("Pool.mode", "PoolMode"),
    ("Pool.state", "PoolState"),
    ("Replica.state", "ReplicaState"),
    ("Replica.status", "ReplicaStatus"),
    ("ReplicaProgress.role", "ReplicaRole"),
    ("Task.kind", "TaskKind"),
    ("Volume.state", "VolumeState"),
];
const SERDE: &str = "#[derive(serde::Serialize, serde::Deserialize)] #[serde(default)]";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    let mut control = tonic_prost_build::configure()
        .skip_debug([".holdfast.control.v1.Passphrases", ".holdfast.control.v1.VolumeKey"]);
    for message in STORED {
        control = control.message_attribute(format!(".holdfast.control.v1.{message}"), SERDE);
    }
    for (field, names) in STORED_ENUMS {
        let attribute = format!("#[serde(with = {names:?})]");
        control = control.field_attribute(format!(".holdfast.control.v1.{field}"), attribute);
    }
    control.compile_protos(
        &["proto/control.proto", "proto/snapshots.proto", "proto/transfer.proto"],
        &["proto"],
    )?;
    tonic_prost_build::configure().compile_protos(&["proto/claims.proto"], &["proto"])?;
    // CSI calls that a plugin does not implement return UNIMPLEMENTED, as the specification requires.
    tonic_prost_build::configure()
        .generate_default_stubs(true)
        .file_descriptor_set_path(PathBuf::from(env::var("OUT_DIR")?).join("csi.bin"))
        .compile_protos(&["proto/csi.proto"], &["proto"])?;
    tonic_prost_build::configure()
        .build_client(false)
        .compile_protos(&["proto/registration.proto"], &["proto"])?;
    Ok(())
}
