//! Validates CreateVolume, and checks whether an existing volume matches a request.

use crate::check::check_name;
use crate::convert::to_csi;
use crate::keys::{
    BANDWIDTH_LIMIT, ENCRYPTED, GROUP, IO_TIMEOUT, IOPS_LIMIT, PLACEMENT, PRIORITY_IO, REPL,
};
use crate::parameters::{Changes, Parameters, Placement};
use crate::portworx::{Meaning, meaning};
use crate::source::{Origin, Source};
use crate::topology::Requirement;
use client::api;
use csi_common::{
    Access, CONTEXT_MIGRATABLE, CONTEXT_SHARED, CONTEXT_SYNC, Capability, FAILOVER_DELAY, FsType,
    Options, RequestError, SyncWithin, VOLUME_UNIT, capability, volume_size,
};
use proto::csi::{CreateVolumeRequest, ValidateVolumeCapabilitiesRequest, VolumeCapability};
use std::collections::HashMap;
use tonic::Status;
use types::ErrorCode;

/// A validated CreateVolume request.
#[derive(Clone, Debug)]
pub struct Spec {
    pub name: String,
    /// `namespace/name` of the claim, for display. Empty if the caller is not csi-provisioner.
    pub claim: String,
    /// In bytes. A restore or clone without a required size gets the size of its source instead.
    pub size: u64,
    pub required: u64,
    pub limit: u64,
    pub parameters: Parameters,
    pub use_as: Use,
    pub capabilities: Vec<Capability>,
    pub source: Option<Source>,
    pub topology: Requirement,
}

/// How the request says that the volume will be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Use {
    /// The requested filesystem.
    pub fs_type: Option<FsType>,
    /// Whether it is to be mounted.
    pub mounted: bool,
}

impl Use {
    /// The filesystem of a volume created from `origin`, or of an empty volume. `None` for raw
    /// block use.
    pub fn fs_type(self, origin: Option<Origin>) -> Option<FsType> {
        let default = || origin.and_then(|origin| origin.fs_type).unwrap_or(FsType::Ext4);
        self.fs_type.or_else(|| self.mounted.then(default))
    }
}

impl Spec {
    /// Whether a second node may stage the raw device. A migratable class also has other volumes.
    pub fn is_migratable(&self) -> bool {
        self.capabilities.iter().any(Capability::needs_migration)
    }

    /// Whether the request has both single-node and multi-node access modes.
    pub fn has_mixed_modes(&self) -> bool {
        let is_shared = |capability: &Capability| capability.mode.is_shared();
        self.capabilities.iter().any(is_shared) && !self.capabilities.iter().all(is_shared)
    }

    /// The request to the control API, without a topology.
    pub fn request(
        &self,
        size_bytes: u64,
        fs_type: &str,
        awaits_restore: bool,
    ) -> api::CreateVolumeRequest {
        let source = match self.source {
            Some(source) => Some(source.to_api()),
            None if awaits_restore => {
                Some(api::create_volume_request::Source::SourceBackupBytes(0))
            }
            None => None,
        };
        api::CreateVolumeRequest {
            name: self.name.clone(),
            size_bytes,
            repl: self.parameters.repl,
            priority_io: self.parameters.priority_io.clone(),
            fs_type: fs_type.to_owned(),
            preferred_nodes: Vec::new(),
            allowed: Vec::new(),
            group: self.parameters.group.clone(),
            group_exclusive: self.parameters.group_exclusive,
            placement: self.parameters.placement.api_name().to_owned(),
            source,
            requested_bytes: self.required,
            claim: self.claim.clone(),
            encrypted: self.parameters.encrypted,
        }
    }

    /// The size in bytes and the filesystem of the volume to create.
    ///
    /// # Errors
    /// OUT_OF_RANGE if `origin` does not fit. INVALID_ARGUMENT if its filesystem differs from the
    /// requested one, or does not support the mount options.
    pub fn shape(&self, origin: Option<Origin>) -> Result<(u64, Option<FsType>), RequestError> {
        let fs_type = self.use_as.fs_type(origin);
        check_options(&self.capabilities, fs_type)?;
        let Some(origin) = origin else { return Ok((self.size, fs_type)) };
        if let (Some(spec), Some(is)) = (fs_type, origin.fs_type)
            && spec != is
        {
            let accepted = format!("{is}, the filesystem of the source");
            return Err(RequestError::invalid("filesystem", spec.name(), accepted));
        }
        let out_of_range = |reason| Err(RequestError::SmallerThanSource { reason });
        let Origin { size: minimum, .. } = origin;
        if self.required != 0 && self.size < minimum {
            let required = self.required;
            return out_of_range(format!(
                "required_bytes {required} is less than the {minimum} bytes of the source"
            ));
        }
        // Without a required size, the volume gets the size of the source.
        let size = if self.required == 0 { minimum } else { self.size };
        if self.limit != 0 && size > self.limit {
            let limit = self.limit;
            return out_of_range(format!(
                "limit_bytes {limit} is less than the {minimum} bytes of the source"
            ));
        }
        Ok((size, fs_type))
    }
}

/// Returns ALREADY_EXISTS unless `volume` matches the request. A volume that was expanded since
/// still matches.
pub fn compatible(volume: &api::Volume, spec: &Spec) -> Result<(), Status> {
    let conflict =
        |what: &str, has: &dyn core::fmt::Display, requested: &dyn core::fmt::Display| {
            Err(Status::already_exists(ErrorCode::NameConflict.tag(format!(
                "volume {:?} exists with {what} {has}, but {requested} was requested",
                spec.name
            ))))
        };
    let words = |source: Option<Source>| source.map_or("none".to_owned(), |s| s.to_string());
    let source = Source::of(volume);
    if source != spec.source {
        return conflict("content source", &words(source), &words(spec.source));
    }
    if volume.repl != spec.parameters.repl {
        return conflict("repl", &volume.repl, &spec.parameters.repl);
    }
    if volume.encrypted != spec.parameters.encrypted {
        return conflict(ENCRYPTED, &volume.encrypted, &spec.parameters.encrypted);
    }
    if volume.placement != spec.parameters.placement.api_name() {
        let placement = spec.parameters.placement;
        return conflict("placement", &Placement::of(&volume.placement), &placement);
    }
    if volume.priority_io != spec.parameters.priority_io {
        return conflict("priority_io", &volume.priority_io, &spec.parameters.priority_io);
    }
    if volume.group != spec.parameters.group {
        return conflict(GROUP, &volume.group, &spec.parameters.group);
    }
    let exclusive = spec.parameters.group_exclusive;
    if volume.group_exclusive != exclusive {
        return conflict("group_exclusive", &volume.group_exclusive, &exclusive);
    }
    if !spec.topology.is_met_by(&volume.allowed) {
        return conflict("an allowed", &"topology", &"another one");
    }
    let fs_type = match source {
        // The volume inherited the filesystem of its source, which may be deleted by now, and the
        // request names none.
        Some(_) if spec.use_as == (Use { fs_type: None, mounted: true }) => &volume.fs_type,
        _ => spec.use_as.fs_type(None).map_or("", FsType::name),
    };
    if volume.fs_type != fs_type {
        return conflict("filesystem", &volume.fs_type, &fs_type);
    }
    if volume.size_bytes < spec.required {
        return conflict("bytes", &volume.size_bytes, &spec.required);
    }
    if spec.limit != 0 && volume.size_bytes > spec.limit {
        return conflict("bytes", &volume.size_bytes, &format_args!("at most {}", spec.limit));
    }
    Ok(())
}

/// Parses the capabilities. At least one is required.
pub fn check_capabilities(given: &[VolumeCapability]) -> Result<Vec<Capability>, RequestError> {
    if given.is_empty() {
        let accepted = "at least one capability";
        return Err(RequestError::Missing { field: "volume_capabilities", accepted });
    }
    given.iter().map(|one| capability(Some(one))).collect()
}

/// Combines parameters and capabilities into one use, and rejects those that conflict.
pub fn check_use(
    parameters: &Parameters,
    capabilities: &[Capability],
) -> Result<Use, RequestError> {
    let mut chosen = parameters.fs_type;
    let mut mounted = false;
    for capability in capabilities {
        capability.check_migratable(parameters.migratable)?;
        let Access::Mount { fs_type, .. } = &capability.access else { continue };
        mounted = true;
        match (chosen, fs_type) {
            (Some(chosen), Some(other)) if chosen != *other => {
                return Err(RequestError::invalid(
                    "volume_capability.mount.fs_type",
                    other.name(),
                    format!("{chosen}, which appears earlier in the same request"),
                ));
            }
            _ => chosen = chosen.or(*fs_type),
        }
    }
    Ok(Use { fs_type: chosen, mounted })
}

/// Checks that `fs_type` supports the mount options of each capability. Kubernetes stores them
/// permanently in the PersistentVolume, and a node would reject them only when a pod is already
/// waiting.
pub fn check_options(
    capabilities: &[Capability],
    fs_type: Option<FsType>,
) -> Result<(), RequestError> {
    for Capability { access, mode } in capabilities {
        if let (Access::Mount { flags, .. }, Some(fs_type)) = (access, fs_type) {
            Options::parse(flags)?.with_defaults(fs_type, mode.is_read_only()).check(fs_type)?;
        }
    }
    Ok(())
}

/// The claim's `namespace/name`, which csi-provisioner passes with `--extra-create-metadata`.
fn claim(parameters: &HashMap<String, String>) -> String {
    let part = |key| parameters.get(key).map(String::as_str).filter(|part| !part.is_empty());
    let namespace = part("csi.storage.k8s.io/pvc/namespace");
    match (namespace, part("csi.storage.k8s.io/pvc/name")) {
        (Some(namespace), Some(name)) => format!("{namespace}/{name}"),
        _ => String::new(),
    }
}

pub fn check_create(request: &CreateVolumeRequest) -> Result<Spec, RequestError> {
    check_name(&request.name)?;
    let capabilities = check_capabilities(&request.volume_capabilities)?;
    let changes = Changes::parse(&request.mutable_parameters)?;
    let parameters = Parameters::parse(&request.parameters)?.changed_by(&changes);
    let use_as = check_use(&parameters, &capabilities)?;
    let minimum = use_as.fs_type(None).map_or(VOLUME_UNIT, FsType::min_volume_size);
    let size = volume_size(request.capacity_range.as_ref(), minimum)?;
    let range = request.capacity_range.unwrap_or_default();
    Ok(Spec {
        name: request.name.clone(),
        claim: claim(&request.parameters),
        size,
        required: range.required_bytes.unsigned_abs(),
        limit: range.limit_bytes.unsigned_abs(),
        parameters,
        use_as,
        capabilities,
        source: Source::parse(request.volume_content_source.as_ref())?,
        topology: Requirement::parse(request.accessibility_requirements.as_ref())?,
    })
}

/// Checks that `volume` can be used as `request` describes. The error is the reason why not.
pub fn confirm(
    volume: &api::Volume,
    request: &ValidateVolumeCapabilitiesRequest,
) -> Result<(), String> {
    let capabilities =
        check_capabilities(&request.volume_capabilities).map_err(|e| e.to_string())?;
    let changes = Changes::parse(&request.mutable_parameters).map_err(|e| e.to_string())?;
    let to_csi = to_csi(volume).volume_context;
    if let Some(text) = request.volume_context.get(CONTEXT_SYNC) {
        SyncWithin::parse(CONTEXT_SYNC, text).map_err(|e| e.to_string())?;
    }
    let optional = [CONTEXT_SYNC, CONTEXT_SHARED, CONTEXT_MIGRATABLE, FAILOVER_DELAY];
    let known = |key: &String| to_csi.contains_key(key) || optional.contains(&key.as_str());
    if let Some(key) = request.volume_context.keys().filter(|key| !known(key)).min()
        && !key.starts_with("storage.kubernetes.io/")
    {
        return Err(format!("volume_context has no {key:?}"));
    }
    let given = Parameters::parse(&request.parameters).map_err(|e| e.to_string())?;
    let specifies = |name| {
        let is_alias =
            |(key, value): (&String, &String)| meaning(key, value) == Some(Meaning::Alias(name));
        request.parameters.contains_key(name)
            || request.parameters.iter().any(is_alias)
            || changes.specifies(name)
    };
    let mut parameters = given.changed_by(&changes);
    if specifies(REPL) && parameters.repl != volume.repl {
        return Err(format!("repl is {}, not {}", volume.repl, parameters.repl));
    }
    if specifies(PRIORITY_IO) && parameters.priority_io != volume.priority_io {
        let is = &volume.priority_io;
        let requested = &parameters.priority_io;
        return Err(format!("priority_io is {is:?}, not {requested:?}"));
    }
    for (key, limit, is) in [
        (IOPS_LIMIT, parameters.limits.iops, volume.iops_limit),
        (BANDWIDTH_LIMIT, parameters.limits.bandwidth, volume.bandwidth_limit),
        (IO_TIMEOUT, parameters.limits.io_timeout, volume.io_timeout_seconds),
    ] {
        if let Some(requested) = limit.filter(|requested| *requested != is) {
            return Err(format!("{key} is {is}, not {requested} (0: none)"));
        }
    }
    if parameters.limits.write_through.is_some_and(|requested| requested != volume.write_through) {
        return Err(format!("write_through is {}", volume.write_through));
    }
    if specifies(ENCRYPTED) && parameters.encrypted != volume.encrypted {
        return Err(format!("encrypted is {}", volume.encrypted));
    }
    if specifies(GROUP) && parameters.group != volume.group {
        return Err(format!("group is {:?}", volume.group));
    }
    if specifies(PLACEMENT) && parameters.placement.api_name() != volume.placement {
        let is = Placement::of(&volume.placement);
        let requested = parameters.placement;
        return Err(format!("placement is {is}, not {requested}"));
    }
    if let Ok(fs_type) = FsType::parse("fs_type", &volume.fs_type) {
        if parameters.fs_type.is_some() && parameters.fs_type != fs_type {
            return Err(format!("the filesystem is {:?}", volume.fs_type));
        }
        parameters.fs_type = fs_type;
    }
    // The nodes go by the context alone.
    parameters.migratable =
        request.volume_context.get(CONTEXT_MIGRATABLE).is_some_and(|value| value == "true");
    let use_as = check_use(&parameters, &capabilities).map_err(|e| e.to_string())?;
    check_options(&capabilities, use_as.fs_type(None)).map_err(|e| e.to_string())
}
