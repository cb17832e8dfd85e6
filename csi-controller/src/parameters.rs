//! Parses the parameters of a StorageClass, and the mutable ones of a VolumeAttributesClass.

use crate::foreign;
use crate::keys::{
    self, ENCRYPTED, FAILOVER_DELAY_SECONDS, FS_TYPE, GROUP, GROUP_EXCLUSIVE, KEYS, Key,
    MIGRATABLE, PLACEMENT, PRIORITY_IO, REPL, SYNC_SECONDS,
};
use crate::limits::Limits;
use crate::portworx::{self, Meaning};
use core::fmt;
use core::time::Duration;
use csi_common::{FsType, RequestError, SyncWithin, failover_delay};
use std::collections::HashMap;

/// Keys that the provisioner adds (`pvc/name`, `pv/name`, …) start with this.
const PROVISIONER_PREFIX: &str = "csi.storage.k8s.io/";

/// Which nodes may use a volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Placement {
    /// Every node. The first replica is placed near the pod if there is free space.
    #[default]
    Anywhere,
    /// Only nodes with a replica. The first replica is placed on the node selected for the pod.
    Local,
}

impl Placement {
    /// The value in the control API.
    pub const fn api_name(self) -> &'static str {
        match self {
            Self::Anywhere => "",
            Self::Local => "local",
        }
    }

    /// Parses the value in the control API.
    pub fn of(name: &str) -> Self {
        if name == Self::Local.api_name() { Self::Local } else { Self::Anywhere }
    }
}

impl fmt::Display for Placement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Anywhere => "anywhere",
            Self::Local => "local",
        })
    }
}

/// The parameters of a StorageClass.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parameters {
    /// Number of replicas, 1 to 3.
    pub repl: u32,
    /// Preferred pool class: `high`, `medium`, `low`, or `""` for any.
    pub priority_io: String,
    pub placement: Placement,
    /// `None` if not specified.
    pub fs_type: Option<FsType>,
    pub limits: Limits,
    /// See [`SYNC_SECONDS`]. `None` if not specified.
    pub sync: Option<SyncWithin>,
    /// `None` if not specified.
    pub failover_delay: Option<Duration>,
    /// Only the nodes get the passphrase.
    pub encrypted: bool,
    /// Empty for none. The control API validates it.
    pub group: String,
    pub group_exclusive: bool,
    pub migratable: bool,
    /// The keys that were accepted but have no effect, sorted.
    pub ignored: Vec<String>,
}

impl Default for Parameters {
    fn default() -> Self {
        let placement = Placement::default();
        let limits = Limits::default();
        Self {
            repl: 2,
            priority_io: String::new(),
            placement,
            fs_type: None,
            limits,
            sync: None,
            failover_delay: None,
            encrypted: false,
            group: String::new(),
            group_exclusive: false,
            migratable: false,
            ignored: Vec::new(),
        }
    }
}

/// Sorts by key, so that the same request always gets the same error.
fn sorted(given: &HashMap<String, String>) -> Vec<(&str, &str)> {
    let mut pairs: Vec<_> =
        given.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
    pairs.sort_unstable();
    pairs
}

fn field(key: &str) -> String {
    format!("parameter {key}")
}

/// The error for an unknown key. It suggests Holdfast's key if this is another driver's name for
/// it.
fn unknown(what: &str, key: &str, accepted: impl Iterator<Item = &'static Key>) -> RequestError {
    let names = Vec::from_iter(accepted.map(|key| key.name));
    let known = foreign::ours(key).filter(|ours| names.contains(ours));
    let hint = known.map(|ours| format!("{ours} instead; all: ")).unwrap_or_default();
    RequestError::invalid(what, key, format!("{hint}{}", names.join(", ")))
}

fn repl(value: &str) -> Option<u32> {
    match value {
        "1" => Some(1),
        "2" => Some(2),
        "3" => Some(3),
        _ => None,
    }
}

fn switch(value: &str) -> Option<bool> {
    value.to_ascii_lowercase().parse().ok()
}

fn priority_io(value: &str) -> Option<String> {
    match value.to_ascii_lowercase().as_str() {
        class @ ("high" | "medium" | "low") => Some(class.to_owned()),
        "any" => Some(String::new()),
        _ => None,
    }
}

impl Parameters {
    /// Parses the parameters of a StorageClass.
    ///
    /// # Errors
    /// INVALID_ARGUMENT naming the key or value and what would be accepted.
    pub fn parse(given: &HashMap<String, String>) -> Result<Self, RequestError> {
        let mut parameters = Self::default();
        let mut seen = HashMap::new();
        for (key, value) in sorted(given) {
            let name = match portworx::meaning(key, value) {
                None => key,
                Some(Meaning::Alias(name)) => name,
                Some(Meaning::Hint) => {
                    parameters.ignored.push(key.to_owned());
                    continue;
                }
                Some(Meaning::Missing(instead)) => {
                    return Err(RequestError::Unsupported { what: field(key), instead });
                }
            };
            if let Some((alias, first)) = seen.insert(name, (key, value))
                && !first.eq_ignore_ascii_case(value)
            {
                let accepted = format!("{first:?}, because {alias} is the same parameter");
                return Err(RequestError::invalid(field(key), value, accepted));
            }
            let Some(known) = keys::find(name) else {
                if name.starts_with(PROVISIONER_PREFIX) {
                    continue;
                }
                return Err(unknown("parameter", key, KEYS.iter()));
            };
            let refused = || known.refuse(key, value);
            match name {
                REPL => parameters.repl = repl(value).ok_or_else(refused)?,
                PRIORITY_IO => parameters.priority_io = priority_io(value).ok_or_else(refused)?,
                PLACEMENT => {
                    parameters.placement = match value {
                        "anywhere" => Placement::Anywhere,
                        "local" => Placement::Local,
                        _ => return Err(refused()),
                    }
                }
                ENCRYPTED => parameters.encrypted = switch(value).ok_or_else(refused)?,
                GROUP => value.clone_into(&mut parameters.group),
                GROUP_EXCLUSIVE => {
                    parameters.group_exclusive = switch(value).ok_or_else(refused)?
                }
                MIGRATABLE => parameters.migratable = switch(value).ok_or_else(refused)?,
                FS_TYPE => parameters.fs_type = FsType::parse(&field(key), value)?,
                SYNC_SECONDS => parameters.sync = Some(SyncWithin::parse(&field(key), value)?),
                FAILOVER_DELAY_SECONDS => {
                    parameters.failover_delay = Some(failover_delay(&field(key), value)?)
                }
                _ => parameters.limits.set(name, value).ok_or_else(refused)?,
            }
        }
        // Portworx's examples set `fg` even without a group.
        parameters.group_exclusive &= !parameters.group.is_empty();
        Ok(parameters)
    }

    /// Applies a VolumeAttributesClass, which overrides the StorageClass.
    pub fn changed_by(mut self, changes: &Changes) -> Self {
        let Changes { repl, priority_io, limits } = changes.clone();
        self.limits = self.limits.changed_by(limits);
        self.repl = repl.unwrap_or(self.repl);
        self.priority_io = priority_io.unwrap_or(self.priority_io);
        self
    }
}

/// The parameters of a VolumeAttributesClass. `None` leaves a setting unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Number of replicas, 1 to 3.
    pub repl: Option<u32>,
    /// Preferred pool class; `""` for any.
    pub priority_io: Option<String>,
    pub limits: Limits,
}

impl Changes {
    /// Parses the parameters of a VolumeAttributesClass.
    ///
    /// # Errors
    /// INVALID_ARGUMENT naming the key or value and what would be accepted.
    pub fn parse(given: &HashMap<String, String>) -> Result<Self, RequestError> {
        let mut changes = Self::default();
        for (key, value) in sorted(given) {
            let Some(known) = keys::find(key).filter(|known| known.mutable) else {
                let mutable = KEYS.iter().filter(|known| known.mutable);
                return Err(unknown("mutable parameter", key, mutable));
            };
            let refused = || known.refuse(key, value);
            match key {
                REPL => changes.repl = Some(repl(value).ok_or_else(refused)?),
                PRIORITY_IO => changes.priority_io = Some(priority_io(value).ok_or_else(refused)?),
                _ => changes.limits.set(key, value).ok_or_else(refused)?,
            }
        }
        Ok(changes)
    }

    /// Whether `key` is specified.
    pub fn specifies(&self, key: &str) -> bool {
        match key {
            REPL => self.repl.is_some(),
            PRIORITY_IO => self.priority_io.is_some(),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use tonic::Code;

    fn map(pairs: &[(&str, &str)]) -> HashMap<String, String> {
        pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()
    }

    #[test]
    fn valid_storage_class_parameters() {
        let default = Parameters::default();
        let table: &[(&[(&str, &str)], Parameters)] = &[
            (&[], default.clone()),
            (&[("repl", "1")], Parameters { repl: 1, ..default.clone() }),
            (&[("repl", "3")], Parameters { repl: 3, ..default.clone() }),
            (
                &[("priority_io", "high")],
                Parameters { priority_io: "high".into(), ..default.clone() },
            ),
            (&[("priority_io", "any")], default.clone()),
            (&[("encrypted", "false")], default.clone()),
            (&[("encrypted", "true")], Parameters { encrypted: true, ..default.clone() }),
            (
                &[("placement", "local")],
                Parameters { placement: Placement::Local, ..default.clone() },
            ),
            (&[("placement", "anywhere")], default.clone()),
            (&[(FS_TYPE, "xfs")], Parameters { fs_type: Some(FsType::Xfs), ..default.clone() }),
            (&[(FS_TYPE, "")], default.clone()),
            (
                &[("sync_seconds", "0")],
                Parameters { sync: Some(SyncWithin(None)), ..default.clone() },
            ),
            (
                &[
                    ("csi.storage.k8s.io/pvc/name", "data-0"),
                    ("csi.storage.k8s.io/pvc/namespace", "x"),
                    ("csi.storage.k8s.io/pv/name", "pvc-1"),
                ],
                default,
            ),
        ];
        for (given, expected) in table {
            assert_eq!(&Parameters::parse(&map(given)).unwrap(), expected, "{given:?}");
        }
    }

    #[test]
    fn invalid_parameters_are_reported_with_accepted_values() {
        let table = [
            ("repl", "0", "parameter repl \"0\" is not accepted; accepted: 1, 2, 3"),
            ("repl", "4", "accepted: 1, 2, 3"),
            ("repl", "", "accepted: 1, 2, 3"),
            ("repl", "02", "accepted: 1, 2, 3"),
            ("priority_io", "", "accepted: high, medium, low, any"),
            ("placement", "remote", "parameter placement \"remote\""),
            ("placement", "", "accepted: anywhere, local"),
            ("io_priority", "top", "parameter io_priority \"top\""),
            (FS_TYPE, "btrfs", "parameter csi.storage.k8s.io/fstype \"btrfs\""),
            (FS_TYPE, "btrfs", "accepted: ext4, xfs"),
            ("color", "2", "parameter \"color\" is not accepted; accepted: repl, priority_io"),
            ("numberOfReplicas", "3", "accepted: repl instead; all: repl, priority_io"),
            ("linstor.csi.linbit.com/placementCount", "2", "accepted: repl instead"),
            ("filesystem", "ext4", "accepted: csi.storage.k8s.io/fstype instead"),
            ("export_options", "root_squash", "export_options is not supported; remove it"),
            ("snap_interval", "70", "SnapshotSchedule"),
            ("snapshotschedule.stork.libopenstorage.org/daily", "x", "SnapshotSchedule"),
            ("zones", "0", "use allowedTopologies"),
            ("Repl", "2", "accepted: repl instead"),
            ("encrypted", "yes", "parameter encrypted \"yes\" is not accepted; accepted: true"),
            (
                "failover_delay_seconds",
                "1m",
                "parameter failover_delay_seconds \"1m\" is not accepted; accepted: 0 to 3600",
            ),
            ("sync_seconds", "61", "parameter sync_seconds \"61\" is not accepted; accepted: 0"),
            ("", "2", "parameter \"\""),
        ];
        for (key, value, part) in table {
            let error = Parameters::parse(&map(&[(key, value)])).unwrap_err();
            assert_eq!(error.code(), Code::InvalidArgument);
            assert!(error.to_string().contains(part), "{error}");
        }
    }

    #[test]
    fn portworx_keys_are_aliases_or_hints() {
        let parse = |given: &[(&str, &str)]| Parameters::parse(&map(given));
        for (theirs, ours) in [
            (("io_priority", "HIGH"), (PRIORITY_IO, "high")),
            (("fs", "xfs"), (FS_TYPE, "xfs")),
            (("secure", "True"), (ENCRYPTED, "true")),
            (("fg", "true"), (GROUP_EXCLUSIVE, "true")),
        ] {
            let expected = parse(&[ours, (GROUP, "db")]).unwrap();
            assert_eq!(parse(&[theirs, (GROUP, "db")]).unwrap(), expected);
            assert_eq!(parse(&[theirs, ours, (GROUP, "db")]).unwrap(), expected);
        }
        assert!(parse(&[("secure", "false"), (ENCRYPTED, "true")]).is_err());
        let hints = [("io_profile", "db"), ("shared", "false"), ("snap_interval", "0")];
        let ignored = hints.map(|(key, _)| key.to_owned()).into();
        assert_eq!(parse(&hints).unwrap(), Parameters { ignored, ..Parameters::default() });
    }

    #[test]
    fn volume_attributes_class_parameters() {
        let parse = |given: &[(&str, &str)]| Changes::parse(&map(given));
        assert_eq!(parse(&[]).unwrap(), Changes::default());
        let changes = parse(&[("repl", "3"), ("priority_io", "any")]).unwrap();
        let priority_io = Some(String::new());
        assert_eq!(changes, Changes { repl: Some(3), priority_io, ..Changes::default() });
        let limited = |iops| Limits { iops, ..Limits::default() };
        let changes_of = |limit: &str| parse(&[("iops_limit", limit)]).unwrap();
        assert_eq!(changes_of("500").limits, limited(Some(500)));
        let of_class = Parameters::parse(&map(&[("iops_limit", "200")])).unwrap();
        assert_eq!(of_class.limits, limited(Some(200)));
        assert_eq!(of_class.changed_by(&changes_of("none")).limits, limited(Some(0)));
        let before = Parameters { priority_io: "low".into(), ..Parameters::default() };
        let after = before.clone().changed_by(&changes);
        assert_eq!((after.repl, after.priority_io.as_str()), (3, ""));
        assert_eq!(before.clone().changed_by(&Changes::default()), before);
        for (key, value, part) in [
            ("repl", "0", "accepted: 1, 2, 3"),
            ("priority_io", "fast", "accepted: high, medium, low, any"),
            ("placement", "local", "mutable parameter \"placement\" is not accepted"),
            ("sync_seconds", "5", "mutable parameter \"sync_seconds\" is not accepted"),
            (FS_TYPE, "xfs", "accepted: repl, priority_io"),
        ] {
            let error = parse(&[(key, value)]).unwrap_err();
            assert_eq!(error.code(), Code::InvalidArgument);
            assert!(error.to_string().contains(part), "{error}");
        }
    }

    /// The input is mutated lines of `key=value`; see the `fuzz` crate.
    #[test]
    fn fuzzed_parameters_are_accepted_or_named() {
        fuzz::run(&fuzz::Target {
            name: "StorageClass parameters",
            corpus: vec![
                b"repl=2\npriority_io=high\ncsi.storage.k8s.io/fstype=xfs".to_vec(),
                b"repl=1\ncsi.storage.k8s.io/pvc/name=data".to_vec(),
            ],
            words: &[b"repl=", b"3", b"medium", b"ext4", b"=", b"\n", b"csi.storage.k8s.io/"],
            longest: 300,
            repair: &fuzz::no_repair,
            decode: &|bytes| {
                let text = String::from_utf8_lossy(bytes);
                let given: HashMap<String, String> = text
                    .lines()
                    .filter_map(|line| line.split_once('='))
                    .map(|(key, value)| (key.to_owned(), value.to_owned()))
                    .collect();
                match Parameters::parse(&given) {
                    Ok(parameters) => {
                        assert!((1..=3).contains(&parameters.repl));
                        true
                    }
                    Err(error) => {
                        assert_eq!(error.code(), Code::InvalidArgument);
                        let text = error.to_string();
                        assert!(text.contains("accepted") || text.contains("supported"), "{error}");
                        false
                    }
                }
            },
        });
    }
}
