//! The components of a node that its devices use.

use super::fd_store::FdStoreLink;
use crate::config::Config;
use crate::control::events::Events;
use data::DataHandle;
use frontend::select::{NoFrontend, Selection};
use std::sync::Arc;

/// Borrowed from `Node`, so that this folder does not depend on it.
#[derive(Clone, Copy)]
pub(in crate::control) struct Host<'n> {
    pub config: &'n Config,
    pub data: &'n DataHandle,
    pub fd_store: &'n Arc<FdStoreLink>,
    pub events: &'n Events,
    /// The default front-end of this node.
    pub frontend: &'n Result<Selection, NoFrontend>,
}
