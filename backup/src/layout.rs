//! The names of a repository's objects, and of the files in a backup:
//!
//! ```text
//! data/GIB/MIB     the 1 MiB segment at that offset; a segment of zeros has no file
//! manifest.json
//! ```

use rustic_core::repofile::{Metadata, Node, NodeType};
use rustic_core::{FileType, Id};

pub const DATA: &str = "data";
pub const MANIFEST: &str = "manifest.json";
/// The segments in a folder.
pub const SEGMENTS: u32 = 1024;

/// Both numbers are padded, because restic sorts by name.
pub fn segment_path(segment: u32) -> String {
    format!("{DATA}/{}/{}", folder_name(segment), segment_name(segment))
}

pub fn folder_name(segment: u32) -> String {
    format!("{:06}", segment / SEGMENTS)
}

pub fn segment_name(segment: u32) -> String {
    format!("{segment:09}")
}

/// A file of `size` bytes, without its content. `version` becomes its modification time.
pub fn file_node(name: &str, size: u64, version: i64) -> Node {
    let mtime = jiff::Timestamp::from_second(version).ok();
    let meta = Metadata { size, mode: Some(0o600), mtime, ..Metadata::default() };
    Node::new_node(name.as_ref(), NodeType::File, meta)
}

/// A folder, without its contents.
pub fn folder_node(name: &str) -> Node {
    let meta = Metadata { mode: Some(0o755), ..Metadata::default() };
    Node::new_node(name.as_ref(), NodeType::Dir, meta)
}

pub fn object_path(kind: FileType, id: &Id) -> String {
    let hex = id.to_hex();
    match kind {
        FileType::Config => kind.dirname().to_owned(),
        FileType::Pack => format!("data/{}/{}", &hex[..2], hex.as_str()),
        _ => format!("{}/{}", kind.dirname(), hex.as_str()),
    }
}

/// The id of an object or a blob.
pub fn hash(bytes: &[u8]) -> Id {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    Id::new(digest.as_ref().try_into().expect("SHA-256 has 32 bytes"))
}
