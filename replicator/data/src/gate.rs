//! Which data connections have TLS, and which may go on.

use super::conn::Conn;
use super::grants::{Grants, Verdict};
use super::refusals::Refusals;
use credentials::Credentials;
use std::collections::BTreeMap;
use tracing::{info, warn};
use types::NodeId;
use wire::Hello;

/// See the module.
pub(super) struct Gate {
    /// None in a cluster without certificates.
    credentials: Option<Credentials>,
    /// The version of their admission by which connections were last judged.
    judged: u64,
    /// The kernel takes TLS over after the handshake.
    offload: bool,
    grants: Option<Box<dyn Grants>>,
    /// Connections that wait for a verdict, with the number of their seal: nothing else is asked before that is answered.
    held: BTreeMap<u32, Option<u64>>,
    pub(super) refusals: Refusals,
}

impl Gate {
    pub(super) fn new(
        credentials: Option<Credentials>,
        grants: Option<Box<dyn Grants>>,
        kernel_tls: bool,
    ) -> Self {
        let offload = kernel_tls && credentials.is_some() && kernel_has_tls();
        Self {
            credentials,
            judged: 0,
            offload,
            grants,
            held: BTreeMap::new(),
            refusals: Refusals::default(),
        }
    }

    pub(super) fn judge(&self, hello: &Hello) -> Verdict {
        self.grants.as_ref().map_or(Verdict::Admit, |grants| grants.judge(hello))
    }

    pub(super) fn hold(&mut self, owner: u32) {
        self.held.insert(owner, None);
    }

    pub(super) fn holds(&self, owner: u32) -> bool {
        self.held.contains_key(&owner)
    }

    pub(super) fn keep_seal(&mut self, owner: u32, seq: u64) {
        self.held.insert(owner, Some(seq));
    }

    /// The number of the seal that was kept for it.
    pub(super) fn release(&mut self, owner: u32) -> Option<u64> {
        self.held.remove(&owner).flatten()
    }

    /// A new connection to `node`, or from anybody, with TLS where that is spoken; nothing while this node has no certificate.
    pub(super) fn secured(&self, conn: Conn, node: Option<NodeId>) -> Option<Conn> {
        let Some(credentials) = &self.credentials else { return Some(conn) };
        let admission = credentials.admission();
        if node.is_some_and(|node| !admission.speaks_tls(node)) {
            return Some(conn);
        }
        conn.or_plain(admission.admits_plain())
            .offloading(self.offload)
            .secured(credentials.now()?, node)
            .inspect_err(|error| warn!(%error, "no TLS for a data connection"))
            .ok()
    }

    pub(super) fn admits(&self, conn: &Conn) -> bool {
        self.credentials
            .as_ref()
            .is_none_or(|credentials| conn.is_admitted(credentials.admission()))
    }

    /// Whether fewer are admitted than when this was last asked.
    pub(super) fn has_narrowed(&mut self) -> bool {
        let now =
            self.credentials.as_ref().map_or(0, |credentials| credentials.admission().version());
        core::mem::replace(&mut self.judged, now) != now
    }
}

fn kernel_has_tls() -> bool {
    let probed = hostio::ktls::probe();
    match &probed {
        Ok(()) => info!("TLS of data connections: by the kernel"),
        Err(reason) => {
            info!(%reason, "TLS of data connections: by rustls; the kernel's needs Linux 6.14 and the module tls")
        }
    }
    probed.is_ok()
}
