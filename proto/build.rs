//! Generates the Rust side of the protocol files; there is no logic in this crate.
use std::{env, path::PathBuf};

/// Messages that describe a cluster: they are also kept as JSON, in a support archive.
const STORED: &[&str] = &[
    "Attachment",
    "DeadMount",
    "Diagnostics",
    "Event",
    "GetClusterResponse",
    "GetNodeResponse",
    "Node",
    "Notice",
    "Replica",
    "ReplicaProgress",
    "Snapshot",
    "Task",
    "Tls",
    "Volume",
];
const SERDE: &str = "#[derive(serde::Serialize, serde::Deserialize)] #[serde(default)]";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    for file in ["proto/control.proto", "proto/csi.proto"] {
        println!("cargo::rerun-if-changed={file}");
    }
    let mut control =
        tonic_prost_build::configure().skip_debug([".holdfast.control.v1.Passphrases"]);
    for message in STORED {
        control = control.message_attribute(format!(".holdfast.control.v1.{message}"), SERDE);
    }
    control.compile_protos(&["proto/control.proto"], &["proto"])?;
    // CSI calls that a plugin does not write answer UNIMPLEMENTED, as the specification has it.
    tonic_prost_build::configure()
        .generate_default_stubs(true)
        .file_descriptor_set_path(PathBuf::from(env::var("OUT_DIR")?).join("csi.bin"))
        .compile_protos(&["proto/csi.proto"], &["proto"])?;
    Ok(())
}
