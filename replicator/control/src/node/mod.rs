//! What all parts share: who this node is, its view of Raft, and its ways to the other nodes.
//!
//! It decides nothing. [`Proposer`] is the way by which any part changes the cluster's state.

mod addresses;
mod handles;
mod names;
mod propose;
mod unrecorded;

pub use handles::Node;
pub(crate) use handles::new_replica;
pub(crate) use names::named;
pub(crate) use propose::ISR_CHANGE;
pub use propose::Proposer;
