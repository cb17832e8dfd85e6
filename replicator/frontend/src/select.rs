//! Selects the front-end through which a node's kernel reaches volumes.

use std::fs::OpenOptions;
use std::str::FromStr;
use thiserror::Error;

/// How the kernel of a node reaches a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A FUSE file with a loop device on it.
    FuseLoop,
    /// The kernel's NBD driver.
    KernelNbd,
    /// The kernel's ublk driver.
    Ublk,
}

impl Kind {
    const ALL: [Self; 3] = [Self::FuseLoop, Self::KernelNbd, Self::Ublk];

    /// Its name in configuration, status and logs.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::FuseLoop => "fuse-loop",
            Self::KernelNbd => "kernel-nbd",
            Self::Ublk => "ublk",
        }
    }
}

/// Not the name of a [`Kind`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("unknown front-end; accepted: fuse-loop, kernel-nbd, ublk")]
pub struct UnknownKind;

impl FromStr for Kind {
    type Err = UnknownKind;

    fn from_str(text: &str) -> Result<Self, UnknownKind> {
        Self::ALL.into_iter().find(|kind| kind.name() == text).ok_or(UnknownKind)
    }
}

/// The selected front-end and the reason for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selection {
    pub kind: Kind,
    /// Why it was preferred to the others, for status output and logs.
    pub reason: String,
}

/// No front-end is usable on this node.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("no usable front-end on this node: {missing}")]
pub struct NoFrontend {
    /// A message for the user that says what is missing.
    pub missing: String,
}

/// The first Linux version that can resend FUSE requests (FUSE_NOTIFY_RESEND). On older kernels a
/// loop device over FUSE does not survive a daemon restart.
pub const FUSE_RESEND_SINCE: (u32, u32) = (6, 9);

/// Selects a front-end. It prefers fuse-loop if its devices survive a daemon restart on this
/// kernel, and kernel-nbd otherwise, and falls back to the other one. If `forced` is set, there is
/// no fallback. ublk is used only when forced, because of its limitations
/// (docs/internals/decisions/front-ends.md).
///
/// # Errors
/// [`NoFrontend`], which says what each candidate is missing.
pub fn select(forced: Option<Kind>) -> Result<Selection, NoFrontend> {
    choose(forced, hostio::process::kernel_version() >= FUSE_RESEND_SINCE, probe)
}

/// Rejects kernel versions whose ublk must not be used, regardless of the features that it reports.
fn check_ublk(version: (u32, u32)) -> Result<(), String> {
    match version {
        (6, 17) => {
            Err("ublk can panic Linux 6.17; use another kernel or the fuse-loop front-end"
                .to_owned())
        }
        (major, minor) if version < (6, 12) => {
            Err(format!("ublk needs Linux 6.12 or newer, but this node runs {major}.{minor}"))
        }
        _ => Ok(()),
    }
}

/// Checks that `kind` is usable on this node.
///
/// # Errors
/// A message for the user that says what is missing.
pub fn probe(kind: Kind) -> Result<(), String> {
    match kind {
        Kind::Ublk => {
            check_ublk(hostio::process::kernel_version()).and_then(|()| hostio::ublk::probe())
        }
        Kind::KernelNbd => hostio::nbd::probe(),
        Kind::FuseLoop => {
            let missing: Vec<String> = [("/dev/fuse", "fuse"), ("/dev/loop-control", "loop")]
                .into_iter()
                .filter_map(|(device, module)| {
                    hostio::devnode::ensure(device.as_ref());
                    let opened = OpenOptions::new().read(true).write(true).open(device);
                    opened.err().map(|error| format!("{device}: {error}; try `modprobe {module}`"))
                })
                .collect();
            if missing.is_empty() { Ok(()) } else { Err(missing.join(", ")) }
        }
    }
}

/// [`select`], with the kernel queries passed in for testing.
fn choose(
    forced: Option<Kind>,
    resends: bool,
    mut probe: impl FnMut(Kind) -> Result<(), String>,
) -> Result<Selection, NoFrontend> {
    if let Some(kind) = forced {
        return match probe(kind) {
            Ok(()) => Ok(Selection { kind, reason: "set in the configuration".to_owned() }),
            Err(missing) => {
                let missing = format!("{} (configured): {missing}", kind.name());
                Err(NoFrontend { missing })
            }
        };
    }
    let ([first, second], why) = if resends {
        (
            [Kind::FuseLoop, Kind::KernelNbd],
            "it is faster than kernel-nbd, and on this kernel its devices survive a daemon restart",
        )
    } else {
        let why = "before Linux 6.9, fuse-loop devices do not survive a daemon restart";
        ([Kind::KernelNbd, Kind::FuseLoop], why)
    };
    let Err(lacking) = probe(first) else {
        return Ok(Selection { kind: first, reason: why.to_owned() });
    };
    let lacking = format!("{}: {lacking}", first.name());
    match probe(second) {
        Ok(()) => Ok(Selection { kind: second, reason: format!("cannot use {lacking}") }),
        Err(also) => Err(NoFrontend { missing: format!("{lacking}; {}: {also}", second.name()) }),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn without(missing: Kind) -> impl FnMut(Kind) -> Result<(), String> {
        move |kind| if kind == missing { Err("gone".to_owned()) } else { Ok(()) }
    }

    #[test]
    fn selection_gives_a_reason_and_a_forced_kind_has_no_fallback() {
        for (resends, first) in [(true, Kind::FuseLoop), (false, Kind::KernelNbd)] {
            assert_eq!(choose(None, resends, |_| Ok(())).unwrap().kind, first);
            let other = choose(None, resends, without(first)).unwrap();
            assert_ne!(other.kind, first);
            assert_eq!(other.reason, format!("cannot use {}: gone", first.name()));
        }
        for kind in Kind::ALL {
            assert_eq!(kind.name().parse(), Ok(kind));
            assert_eq!(choose(Some(kind), true, |_| Ok(())).unwrap().kind, kind);
            let refused = choose(Some(kind), false, without(kind)).unwrap_err().to_string();
            assert!(refused.contains(kind.name()) && refused.contains("gone"), "{refused}");
        }
        let none =
            choose(None, true, |kind| Err(format!("no {}", kind.name()))).unwrap_err().missing;
        assert!(none.contains("no kernel-nbd") && none.contains("no fuse-loop"), "{none}");
        assert_eq!("iscsi".parse::<Kind>(), Err(UnknownKind));
    }

    #[test]
    fn ublk_is_refused_on_old_kernels_and_on_6_17() {
        let versions = [(5, 15), (6, 11), (6, 12), (6, 16), (6, 17), (6, 18), (7, 0)];
        let refused: Vec<_> =
            versions.into_iter().filter(|one| check_ublk(*one).is_err()).collect();
        assert_eq!(refused, [(5, 15), (6, 11), (6, 17)]);
    }
}
