//! Generated code for the control API and for CSI, plus the display names of the API's enums.
#![allow(missing_docs, clippy::all)]
#![forbid(unsafe_code)]

mod names;

/// `holdfast.control.v1`: the replicator's control API.
pub mod control {
    tonic::include_proto!("holdfast.control.v1");

    impl Segment {
        /// Whether `node` is in this segment.
        #[must_use]
        pub fn contains(&self, node: &Node) -> bool {
            (self.node.is_empty() || self.node == node.name)
                && (self.zone.is_empty() || self.zone == node.zone)
        }
    }

    impl Pool {
        /// Names the pool in messages: `n1:/dev/sdb`, or just `n1` if it is the only one of `all`.
        #[must_use]
        pub fn label(&self, node: &str, all: &[Self]) -> String {
            if all.len() > 1 { format!("{node}:{}", self.path) } else { node.to_owned() }
        }

        /// How full the pool is, 0 to 100.
        #[must_use]
        pub fn used_percent(&self) -> u64 {
            let used = self.bytes.saturating_sub(self.free_bytes);
            used.saturating_mul(100).checked_div(self.bytes).unwrap_or(0)
        }
    }

    impl Node {
        /// The node's disks as its own `report` has them, if there is one, with the leader's counts.
        #[must_use]
        pub fn pools_with(&self, report: Option<&GetNodeResponse>) -> Vec<Pool> {
            let complete =
                |own: &Pool| match self.pools.iter().find(|pool| pool.pool_id == own.pool_id) {
                    Some(&Pool { mode, provisioned_bytes, replica_count, .. }) => {
                        Pool { mode, provisioned_bytes, replica_count, ..own.clone() }
                    }
                    None => own.clone(),
                };
            report.map_or(&self.pools, |report| &report.pools).iter().map(complete).collect()
        }

        /// The classes of the node's pools, such as `high,low`.
        #[must_use]
        pub fn classes(&self) -> String {
            let classes = self.pools.iter().map(|pool| pool.priority_io.as_str());
            Vec::from_iter(std::collections::BTreeSet::from_iter(classes)).join(",")
        }
    }

    impl Replica {
        /// Its status for users, who would take "down" for the state of its node.
        #[must_use]
        pub fn status_text(&self) -> &'static str {
            if self.disk_is_out { "without a disk" } else { self.status().name() }
        }
    }

    impl Share {
        /// Whether the server may accept requests of this session from this node.
        #[must_use]
        pub fn admits(&self, node: u64, session: u64) -> bool {
            let client = self.clients.iter().find(|client| client.session == session);
            client.is_some_and(|client| client.node == node && !client.fencing)
        }
    }

    impl Volume {
        /// The sessions of a shared volume, including those that are being fenced.
        #[must_use]
        pub fn share_clients(&self) -> &[ShareClient] {
            self.share.as_ref().map_or(&[], |share| &share.clients)
        }

        /// Whether the volume or a snapshot of it is known to have lost blocks that were not accepted.
        #[must_use]
        pub fn has_lost_blocks(&self) -> bool {
            !self.lost.is_empty() || self.lost_unlisted
        }

        /// Whether all its lost blocks are listed and in snapshots, so that its current contents are intact.
        #[must_use]
        pub fn has_lost_only_in_snapshots(&self) -> bool {
            let is_complete = !self.lost.is_empty() && !self.lost_unlisted;
            is_complete && self.lost.iter().all(|run| !run.snapshot_id.is_empty())
        }

        /// Whether `node` is in the volume's allowed topology.
        #[must_use]
        pub fn allows(&self, node: &Node) -> bool {
            self.allowed.is_empty() || self.allowed.iter().any(|segment| segment.contains(node))
        }
    }

    /// The number of a volume's replicas that are in sync and reachable. The two ends of a move within a
    /// node count as one.
    #[must_use]
    pub fn in_sync(volume: &Volume) -> usize {
        let mut nodes = std::collections::BTreeSet::new();
        for replica in &volume.replicas {
            if replica.status() == ReplicaStatus::InSync {
                nodes.insert(replica.node);
            }
        }
        nodes.len()
    }

    impl core::fmt::Debug for VolumeKey {
        fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
            f.debug_struct("VolumeKey").finish_non_exhaustive()
        }
    }

    impl core::fmt::Debug for Passphrases {
        fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
            f.debug_struct("Passphrases").finish_non_exhaustive()
        }
    }
}

/// `csi.v1`: the Container Storage Interface, release 1.12.
pub mod csi {
    tonic::include_proto!("csi.v1");
}

/// `pluginregistration`: how kubelet discovers a plugin.
pub mod registration {
    tonic::include_proto!("pluginregistration");
}

/// The descriptors of csi.proto (an encoded `FileDescriptorSet`), for the test that checks its field numbers.
pub const CSI_DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/csi.bin"));

/// `holdfast.claims.v1`: what the CSI controller asks of the Kubernetes controllers.
pub mod claims {
    tonic::include_proto!("holdfast.claims.v1");

    impl NewClaim {
        /// The node that the scheduler chose for the claim's first pod; `None` with immediate
        /// binding.
        #[must_use]
        pub fn selected_node(&self) -> Option<&String> {
            self.annotations.get("volume.kubernetes.io/selected-node")
        }
    }
}
