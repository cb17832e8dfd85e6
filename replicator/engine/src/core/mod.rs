//! What the promise rests on: members with their links, leases and standing; requests in flight; locked ranges; the era.
//!
//! Nothing outside this folder can write a field of [`Core`] or of a [`Member`]. There are two kinds of verbs: those of
//! [`Core`] change the core and nothing else; those of [`Bus`] also raise [`Event`]s, so that parts run before they return.
//! The core must never call a part: it has only their return addresses.

mod bus;
mod deferred;
mod era;
mod event;
mod flight;
mod links;
mod lock;
mod mask;
mod member;
mod purpose;
mod requests;
mod standing;
mod state;

pub use bus::{Bus, Context};
pub use era::SETTLED;
pub use event::{Answer, Awaited, Event, Outcome, is_unreadable};
pub use flight::Flight;
pub use links::{Admission, RECONNECT};
pub use mask::{MAX_MEMBERS, Mask};
pub use member::{Join, Lacks, Link, Member, Standing};
pub use purpose::{Asker, Holder, Io, Job, Kind, Purpose, ResyncStep, StopStep};
pub use state::{Core, Phase};
