//! Checks that two epochs never serve I/O at the same time (guarantee 3 of
//! docs/internals/rules.md).
//!
//! Checked: no read is answered in an epoch once a later one is active, and no write or flush is
//! acknowledged that was submitted after a later epoch became active. No replica admits an engine once
//! it has sealed a later epoch (R3).
//!
//! Not checked: a write whose replies were in flight when the later epoch became active. It reached
//! every in-sync replica before they were sealed, so a late acknowledgement is correct. `blocks`
//! checks that the write is present and does not overwrite a later one.

use types::Epoch;

/// The kind of a client request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    Read,
    /// A write, discard, write-zeroes or flush.
    Change,
}

/// Describes the violation, if a request must not succeed in `epoch`. `then` was the newest active
/// epoch when the request was submitted, and `now` is the newest at its completion.
#[must_use]
pub fn violation(kind: RequestKind, epoch: Epoch, then: Epoch, now: Epoch) -> Option<String> {
    match kind {
        RequestKind::Read if now > epoch => {
            Some(format!("epochs: a read was answered in epoch {epoch} while {now} is active"))
        }
        RequestKind::Change if then > epoch => Some(format!(
            "epochs: a change submitted in epoch {epoch} while {then} was active was acknowledged"
        )),
        _ => None,
    }
}

/// Describes the violation, if a replica that has `sealed` an epoch must not admit an engine of `epoch`.
#[must_use]
pub fn seal_violation(epoch: Epoch, sealed: Epoch) -> Option<String> {
    (sealed > epoch)
        .then(|| format!("epochs: a replica admits epoch {epoch}, although it has sealed {sealed}"))
}
