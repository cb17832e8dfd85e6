//! Access control of the data port: TLS for new connections, removed nodes, and granted epochs.

use super::conn::Conn;
use crate::grants::{Grants, Verdict};
use credentials::Credentials;
use std::sync::Arc;
use tracing::warn;
use types::NodeId;
use wire::Hello;

pub(crate) struct Access {
    /// `None` in a cluster without certificates.
    credentials: Option<Credentials>,
    /// The version of the set of removed nodes that open connections were last checked against.
    checked_version: u64,
    grants: Option<Arc<dyn Grants>>,
}

impl Access {
    pub(crate) fn new(credentials: Option<Credentials>, grants: Option<Arc<dyn Grants>>) -> Self {
        Self { credentials, checked_version: 0, grants }
    }

    pub(super) fn verdict(&self, hello: &Hello) -> Verdict {
        self.grants.as_ref().map_or(Verdict::Admit, |grants| grants.judge(hello))
    }

    /// Adds TLS to a new connection if the cluster uses certificates. `node` is the expected peer
    /// of an outbound connection. Returns `None` while this node has no usable certificate.
    pub(super) fn secure(&self, conn: Conn, node: Option<NodeId>) -> Option<Conn> {
        let Some(credentials) = &self.credentials else { return Some(conn) };
        conn.with_tls(credentials.current()?, node)
            .inspect_err(|error| warn!(%error, "cannot set up TLS for a data connection"))
            .ok()
    }

    pub(super) fn admits(&self, conn: &Conn) -> bool {
        self.credentials.as_ref().is_none_or(|own| conn.is_admitted(own.removed_nodes()))
    }

    /// Whether a node was removed from the cluster since the last call.
    pub(super) fn has_new_removals(&mut self) -> bool {
        let version = self.credentials.as_ref().map_or(0, |own| own.removed_nodes().version());
        core::mem::replace(&mut self.checked_version, version) != version
    }
}
