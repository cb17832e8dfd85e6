//! Tells the data thread whether Raft has granted the epoch of a session. What a state means says [`policy::agency`].

use super::node::Node;
use crate::meta::MetaHandle;
use core::time::Duration;
use data::{Grants, Verdict};
use policy::agency::{Claim, Standing, standing};
use std::sync::Arc;
use tokio::time::{sleep, timeout};
use wire::{Hello, Role};

/// The leader tells all nodes of a commit at once: it is asked only if the grant has not come by then.
const ASK_AFTER: Duration = Duration::from_millis(20);
/// A doubted session waits so long at most. With the lease that its seal may wait for (R3) that is within an engine's patience.
const HOLD: Duration = Duration::from_millis(500);
/// How long the leader is tried; after that the session stays.
const ASK: Duration = Duration::from_secs(10);

impl Grants for MetaHandle {
    fn judge(&self, hello: &Hello) -> Verdict {
        let sealer = match hello.role {
            Role::Reader => return Verdict::Admit,
            Role::Sealer => Some(hello.instance),
            Role::Engine => None,
        };
        let claim =
            Claim { node: hello.process.node, volume: hello.volume, epoch: hello.epoch, sealer };
        match standing(&self.state(), self.raft_status().leader, &claim) {
            Standing::Granted => Verdict::Admit,
            Standing::Over(current) => Verdict::Superseded(current),
            Standing::Foreign => Verdict::NotGranted,
            Standing::Plausible => Verdict::AdmitForNow,
            Standing::Doubtful => Verdict::Hold,
        }
    }
}

/// Answers [`data::DataEvent::Unconfirmed`].
pub(super) async fn confirm(node: Arc<Node>, connection: u32, hello: Hello) {
    let mut found = core::pin::pin!(find_out(&node, &hello));
    let verdict = match timeout(HOLD, &mut found).await {
        Ok(verdict) => verdict,
        Err(_) => {
            // A failover must not depend on this node's part in Raft.
            node.data.judged(connection, hello.clone(), Verdict::AdmitForNow);
            found.await
        }
    };
    node.data.judged(connection, hello.clone(), verdict);
}

async fn find_out(node: &Node, hello: &Hello) -> Verdict {
    let mut applied = node.meta.watch();
    let arrived =
        async { while !node.meta.judge(hello).is_final() && applied.changed().await.is_ok() {} };
    let asked = async {
        sleep(ASK_AFTER).await;
        node.proposer.catch_up(ASK).await.is_ok()
    };
    let current = tokio::select! {
        () = arrived => false,
        current = asked => current,
    };
    match node.meta.judge(hello) {
        verdict if verdict.is_final() => verdict,
        // A grant commits before its first session (R2, R7). Of a volume that is gone the store has the last word.
        _ if current && node.meta.state().volumes.contains_key(&hello.volume) => {
            Verdict::NotGranted
        }
        _ => Verdict::Admit,
    }
}
