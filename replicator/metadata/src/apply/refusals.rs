//! Refusals and validation shared by several kinds of commands.

use crate::outcome::Refused;
use crate::state::{Lifecycle, Volume};

/// The longest `namespace/name` that Kubernetes allows (RFC 1123), in bytes.
pub(super) const MAX_CLAIM_LEN: usize = 63 + 1 + 253;

pub(super) fn wrong_state(found: &Volume, needed: &str) -> Refused {
    Refused::WrongState {
        volume: found.volume,
        found: found.attachment.as_str().into(),
        needed: needed.into(),
    }
}

/// The refusal for a volume that is not usable yet, or has been deleted.
pub(super) fn not_live(found: &Volume) -> Refused {
    match found.lifecycle {
        Lifecycle::Deleting => Refused::Deleting { volume: found.volume },
        Lifecycle::SnapshotsOnly => Refused::NoVolume { volume: found.volume },
        Lifecycle::Populating => Refused::Populating { volume: found.volume },
        Lifecycle::Live => Refused::Reverting { volume: found.volume },
        Lifecycle::Creating => Refused::Creating { volume: found.volume },
    }
}

pub(super) fn invalid(field: &str, value: impl ToString, accepted: impl Into<String>) -> Refused {
    Refused::Invalid { field: field.into(), value: value.to_string(), accepted: accepted.into() }
}

/// Validates the name of a volume or snapshot.
pub(super) fn check_name(name: &str) -> Result<(), Refused> {
    check_text("name", name, 128)
}

pub(super) fn check_text(field: &str, text: &str, longest: usize) -> Result<(), Refused> {
    if text.is_empty() || text.len() > longest || text.chars().any(char::is_control) {
        let shown: String = text.chars().take(64).collect();
        return Err(invalid(field, shown, format!("1 to {longest} printable bytes")));
    }
    Ok(())
}

/// The refusal of a command that expected another version of the ISR.
pub(super) fn isr_changed(found: &Volume) -> Refused {
    Refused::IsrChanged { volume: found.volume, current: found.isr_version, isr: found.isr.clone() }
}
