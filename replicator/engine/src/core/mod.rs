//! The state that the engine's safety depends on: the members with their links and leases, the
//! in-flight requests, the range locks and the current era.
//!
//! A *member* is any replica that the engine knows. A member is *required* if acknowledgements must
//! wait for it, which is the case while it is in the ISR or may be added to it at any moment. A
//! *target* is a member that is being resynced.
//!
//! Only code in this module can modify [`Core`] or a [`Member`]. The parts use two kinds of
//! operations. Methods of [`Core`] change the core and nothing else. Methods of [`Bus`] also raise
//! [`Event`]s, so other parts may run before they return. The core never calls a part directly; it
//! only stores a [`Purpose`], [`Requester`] or [`LockOwner`] that says where a result belongs.

mod bus;
mod deferred;
mod durability;
mod era;
mod event;
mod flush_predictor;
mod in_flight;
mod isr_mark;
mod leases;
mod links;
mod lock;
mod marks;
mod mask;
mod member;
mod purpose;
mod recent;
mod requests;
mod state;
mod transitions;
mod unreplicated;
mod unverified;
mod write_back;

pub use bus::{Bus, Context};
pub use era::WRITE_OUT_TIMEOUT;
pub use event::{Answer, Event, Outcome, is_unreadable};
pub use in_flight::InFlightRequest;
pub use links::{Admission, BAD_SECTOR_TIMEOUT, HUNG_DISK};
pub use mask::{MAX_MEMBERS, Mask};
pub use member::{Join, Lacks, Link, Member, MemberState};
pub use purpose::{Io, Job, Kind, LockOwner, Purpose, Requester, ResyncStep, StopStep};
pub use recent::Content;
pub use state::{Core, Phase};
pub use unverified::Unverified;
