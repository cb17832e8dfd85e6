//! Validates every value that a caller sends. An error names the field, the value and what is
//! accepted (promise 6).

use crate::attach::Frontend;
use crate::status::invalid;
use client::api::create_volume_request::Source;
use client::api::{self, CreateVolumeRequest, Notice};
use core::net::SocketAddr;
use core::ops::RangeInclusive;
use core::str::FromStr;
use metadata::{Constraints, FailoverStep, FsType, PoolClass, Segment};
use std::collections::BTreeSet;
use tonic::Status;
use types::{MAX_VOLUME, NodeId, REGION, SnapshotId, VolumeId};

#[cfg(test)]
mod tests;

/// A checked CreateVolume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NewVolume {
    pub(super) name: String,
    /// Bytes, a multiple of 1 MiB.
    pub(super) size: u64,
    /// The size in bytes that the user requested.
    pub(super) requested: u64,
    /// Validated by the metadata crate.
    pub(super) claim: String,
    pub(super) repl: u32,
    pub(super) class: Option<PoolClass>,
    pub(super) fs_type: Option<FsType>,
    pub(super) preferred: Vec<NodeId>,
    pub(super) pinned: bool,
    pub(super) constraints: Constraints,
    pub(super) encrypted: bool,
    pub(super) source: Option<RequestedSource>,
}

/// The initial contents of a new volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestedSource {
    Snapshot(SnapshotId),
    Volume(VolumeId),
    /// An image that takes this many bytes of a pool; 0 if that is unknown.
    Image(u64),
}

pub(super) fn new_volume(request: CreateVolumeRequest) -> Result<NewVolume, Status> {
    Ok(NewVolume {
        name: volume_name(request.name)?,
        size: size(request.size_bytes)?,
        requested: match request.requested_bytes {
            0 => request.size_bytes,
            requested if requested <= request.size_bytes => requested,
            requested => return Err(invalid("requested_bytes", requested, "0 to size_bytes")),
        },
        claim: request.claim,
        encrypted: request.encrypted,
        repl: repl(request.repl)?,
        class: pool_class(&request.priority_io)?,
        fs_type: FsType::parse_optional(&request.fs_type).map_err(|error| {
            let accepted = format!("\"\" or {}", error.accepted);
            invalid("fs_type", error.value, &accepted)
        })?,
        preferred: request.preferred_nodes.into_iter().map(NodeId).collect(),
        pinned: match request.placement.as_str() {
            "" => false,
            "local" => true,
            other => return Err(invalid("placement", other, "\"\" or \"local\"")),
        },
        constraints: Constraints {
            allowed: segments(request.allowed)?,
            exclusive: request.group_exclusive,
            group: match label("group", request.group)? {
                None if request.group_exclusive => {
                    return Err(invalid("group", "", "a name, if group_exclusive is set"));
                }
                group => group,
            },
        },
        source: match request.source {
            None => None,
            Some(Source::SourceSnapshotId(text)) => {
                let snapshot = parse("source_snapshot_id", &text, SNAPSHOT)?;
                Some(RequestedSource::Snapshot(snapshot))
            }
            Some(Source::SourceBackupBytes(bytes)) => {
                Some(RequestedSource::Image(bytes.min(request.size_bytes)))
            }
            Some(Source::SourceVolumeId(text)) => {
                Some(RequestedSource::Volume(parse("source_volume_id", &text, VOLUME)?))
            }
        },
    })
}

/// The most segments in an allowed topology.
const MAX_SEGMENTS: usize = 64;

pub(super) fn segments(given: Vec<api::Segment>) -> Result<BTreeSet<Segment>, Status> {
    if given.len() > MAX_SEGMENTS {
        let accepted = format!("at most {MAX_SEGMENTS} nodes or zones");
        return Err(invalid("allowed", given.len(), &accepted));
    }
    given.into_iter().map(segment).collect()
}

fn segment(given: api::Segment) -> Result<Segment, Status> {
    let node = label("allowed.node", given.node)?;
    let zone = label("allowed.zone", given.zone)?;
    if node.is_none() && zone.is_none() {
        return Err(invalid("allowed", "", "a node, a zone or both"));
    }
    Ok(Segment { node, zone })
}

/// An optional name, no longer than the value of a Kubernetes label.
fn label(field: &str, text: String) -> Result<Option<String>, Status> {
    if text.len() > 63 || text.chars().any(char::is_control) {
        return Err(invalid(field, text, "up to 63 printable bytes"));
    }
    Ok(Some(text).filter(|text| !text.is_empty()))
}

const VOLUME: &str = "the UUID that CreateVolume returned";
const SNAPSHOT: &str = "the UUID that CreateSnapshot returned";

fn parse<T: FromStr>(field: &str, text: &str, accepted: &str) -> Result<T, Status> {
    text.parse().map_err(|_| invalid(field, text, accepted))
}

pub(super) fn volume_id(text: &str) -> Result<VolumeId, Status> {
    parse("volume_id", text, VOLUME)
}

pub(super) fn snapshot_id(text: &str) -> Result<SnapshotId, Status> {
    parse("snapshot_id", text, SNAPSHOT)
}

/// The error for an invalid `starting_after`. CSI specifies ABORTED for an invalid token.
pub(super) fn token(text: &str) -> Status {
    Status::aborted(format!(
        "starting_after: {text:?} is not accepted; accepted: \"\" or `next` of an earlier response"
    ))
}

pub(super) fn volume_name(name: String) -> Result<String, Status> {
    let good = (1..=128).contains(&name.len()) && !name.chars().any(char::is_control);
    if good { Ok(name) } else { Err(invalid("name", name, "1 to 128 printable bytes")) }
}

/// Rounded up to whole MiB.
pub(super) fn size(bytes: u64) -> Result<u64, Status> {
    if (1..=MAX_VOLUME).contains(&bytes) {
        return Ok(bytes.next_multiple_of(REGION));
    }
    Err(invalid("size_bytes", bytes, &format!("1 to {MAX_VOLUME} bytes")))
}

pub(super) fn repl(count: u32) -> Result<u32, Status> {
    if (1..=3).contains(&count) { Ok(count) } else { Err(invalid("repl", count, "1, 2 or 3")) }
}

pub(super) fn pool_class(text: &str) -> Result<Option<PoolClass>, Status> {
    PoolClass::parse_optional(text).map_err(|error| {
        invalid("priority_io", error.value, &format!("\"\" or {}", error.accepted))
    })
}

/// Validates an I/O limit; 0 means unlimited.
pub(super) fn limit(
    field: &str,
    limit: u64,
    accepted: RangeInclusive<u64>,
) -> Result<Option<u64>, Status> {
    if limit != 0 && !accepted.contains(&limit) {
        let accepted = format!("0 (none) or {} to {}", accepted.start(), accepted.end());
        return Err(invalid(field, limit, &accepted));
    }
    Ok(Some(limit).filter(|limit| *limit != 0))
}

/// `None` selects the node's default.
pub(super) fn front_end(text: &str) -> Result<Option<Frontend>, Status> {
    let accepted = "\"\" (a kernel device), \"kernel-nbd\", \"fuse-loop\", \"ublk\" or \"nbd\"";
    match (text, text.parse()) {
        ("", _) => Ok(None),
        ("nbd", _) => Ok(Some(Frontend::Nbd)),
        (_, Ok(kind)) => Ok(Some(Frontend::Kernel(kind))),
        (_, Err(_)) => Err(invalid("frontend", text, accepted)),
    }
}

pub(super) fn node_id(field: &str, node: u64) -> Result<NodeId, Status> {
    if node == 0 { Err(invalid(field, node, "a number, 1 or greater")) } else { Ok(NodeId(node)) }
}

pub(super) fn failover_step(step: client::api::FailoverStep) -> Result<FailoverStep, Status> {
    use client::api::FailoverStep as Api;
    match step {
        Api::LastHeartbeat => Ok(FailoverStep::LastHeartbeat),
        Api::NodeDown => Ok(FailoverStep::Down),
        Api::Fenced => Ok(FailoverStep::Fenced),
        Api::Sealed => Ok(FailoverStep::Sealed),
        Api::PodDeleted => Ok(FailoverStep::Moved),
        Api::Attached => Ok(FailoverStep::Attached),
        Api::FirstWrite => Ok(FailoverStep::Written),
        Api::Unspecified => {
            Err(invalid("step", step, &client::record::STEPS.map(Api::name).join(", ")))
        }
    }
}

pub(super) fn line(field: &str, text: String) -> Result<String, Status> {
    if !(1..=1024).contains(&text.len()) || text.contains(char::is_control) {
        return Err(invalid(field, text, "1 to 1024 bytes without control characters"));
    }
    Ok(text)
}

pub(super) fn notice(notice: Notice) -> Result<Notice, Status> {
    if !notice.volume_id.is_empty() {
        volume_id(&notice.volume_id)?;
    }
    let is_word = notice.reason.chars().all(|c| c.is_ascii_alphanumeric());
    if !(1..=128).contains(&notice.reason.len()) || !is_word {
        return Err(invalid("reason", notice.reason, "1 to 128 letters and digits"));
    }
    if !(1..=1024).contains(&notice.message.len()) {
        return Err(invalid("message", notice.message, "1 to 1024 bytes"));
    }
    Ok(notice)
}

pub(super) fn address(field: &str, text: &str) -> Result<SocketAddr, Status> {
    match text.parse::<SocketAddr>() {
        Ok(address) if !address.ip().is_unspecified() && address.port() != 0 => Ok(address),
        _ => Err(invalid(field, text, "IP:PORT as the other nodes reach it")),
    }
}
