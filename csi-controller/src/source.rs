//! The content source of a new volume: a snapshot, or the current content of another volume.

use client::{Client, api};
use core::fmt;
use csi_common::{FsType, RequestError, from_client, snapshot_id_in, volume_id_in};
use proto::csi::VolumeContentSource;
use proto::csi::volume_content_source::{SnapshotSource, Type, VolumeSource};
use tonic::Status;
use types::{SnapshotId, VolumeId};

/// What a volume is created from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// A restore.
    Snapshot(SnapshotId),
    /// A clone.
    Volume(VolumeId),
}

/// The properties of a [`Source`] that constrain the new volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// In bytes. The new volume must be at least as large.
    pub size: u64,
    /// `None` for a raw block volume.
    pub fs_type: Option<FsType>,
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Snapshot(id) => write!(f, "snapshot {id}"),
            Self::Volume(id) => write!(f, "volume {id}"),
        }
    }
}

impl Source {
    /// Parses `volume_content_source`. Call it after the request's other checks, because an invalid
    /// ID is reported as a missing source and not as a malformed request.
    ///
    /// # Errors
    /// INVALID_ARGUMENT if it names no source, NOT_FOUND if the ID is not a valid Holdfast ID.
    pub fn parse(given: Option<&VolumeContentSource>) -> Result<Option<Self>, RequestError> {
        let Some(given) = given else { return Ok(None) };
        match &given.r#type {
            None => Err(RequestError::Missing {
                field: "volume_content_source.type",
                accepted: "snapshot, volume",
            }),
            Some(Type::Snapshot(SnapshotSource { snapshot_id })) => {
                let field = "volume_content_source.snapshot.snapshot_id";
                snapshot_id_in(field, snapshot_id).map(|id| Some(Self::Snapshot(id)))
            }
            Some(Type::Volume(VolumeSource { volume_id })) => {
                let field = "volume_content_source.volume.volume_id";
                volume_id_in(field, volume_id).map(|id| Some(Self::Volume(id)))
            }
        }
    }

    /// The source of an existing volume, if it has one.
    pub fn of(volume: &api::Volume) -> Option<Self> {
        let snapshot = volume.source_snapshot_id.parse().ok().map(Self::Snapshot);
        snapshot.or_else(|| volume.source_volume_id.parse().ok().map(Self::Volume))
    }

    /// Converts to the control API's type.
    pub fn to_api(self) -> api::create_volume_request::Source {
        use api::create_volume_request::Source as Wire;
        match self {
            Self::Snapshot(id) => Wire::SourceSnapshotId(id.to_string()),
            Self::Volume(id) => Wire::SourceVolumeId(id.to_string()),
        }
    }

    /// Converts to CSI's type, for the response to CreateVolume.
    pub fn to_csi(self) -> VolumeContentSource {
        let kind = match self {
            Self::Snapshot(id) => Type::Snapshot(SnapshotSource { snapshot_id: id.to_string() }),
            Self::Volume(id) => Type::Volume(VolumeSource { volume_id: id.to_string() }),
        };
        VolumeContentSource { r#type: Some(kind) }
    }

    /// Fetches the source's size and filesystem.
    ///
    /// # Errors
    /// NOT_FOUND, or the error of `client`.
    pub async fn look_up(self, client: &Client) -> Result<Origin, Status> {
        let (size, fs_type) = match self {
            Self::Snapshot(id) => {
                let found = client.get_snapshot(&id.to_string()).await;
                let found = found.map_err(|e| from_client(&e))?;
                (found.size_bytes, found.fs_type)
            }
            Self::Volume(id) => {
                let found = client.get_volume(&id.to_string()).await;
                let found = found.map_err(|e| from_client(&e))?;
                (found.size_bytes, found.fs_type)
            }
        };
        let fs_type = FsType::parse("filesystem of the source", &fs_type)?;
        Ok(Origin { size, fs_type })
    }
}
