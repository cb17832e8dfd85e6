//! The lab's network: one namespace per node, and one more (the hub) with the bridge that connects
//! them. The host's own namespace is not modified.

mod conditions;
mod cut;
pub(crate) mod delay;
mod topology;

pub use conditions::{Filter, Link, Switch, describe, set_filter, set_link, set_switch};
pub use cut::{Cut, cut, heal, is_cut};
pub use topology::{create_hub, create_node, release_address, remove, remove_node};
