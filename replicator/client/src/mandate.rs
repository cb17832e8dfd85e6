//! The statements that an administrator signs for a node ([`credentials::mandate`]). Only the node with the
//! data can build the command of a salvage or an adoption, and the leader accepts it only with a mandate.

use core::fmt::Display;

/// Metadata key of a mandate, in the administrator's call and in the node's proposal.
pub const KEY: &str = "holdfast-mandate";

/// A salvage raises the ISR version, so this mandate works once.
pub fn salvage(replica: impl Display, isr_version: u64) -> String {
    format!("salvage from replica {replica} at ISR version {isr_version}")
}

/// `orphan` is the id of a replica or snapshot.
pub fn adoption(orphan: impl Display) -> String {
    format!("adopt orphan {orphan}")
}

/// `orphan` is the id of a replica or snapshot.
pub fn deletion(orphan: impl Display) -> String {
    format!("delete orphan {orphan}")
}
