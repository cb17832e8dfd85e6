//! The reasons for evicting a pod that has no volume.

use k8s::SharedService;

/// Why a failover needs a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// Only its operator recreates the pod of a custom resource.
    Operator,
    Service(SharedService),
}

impl Need {
    /// The reason of the Event about the eviction.
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Operator => "OperatorEvicted",
            Self::Service(SharedService::Dns) => "DnsEvicted",
            Self::Service(SharedService::Webhook) => "WebhookEvicted",
        }
    }

    /// A clause for that Event.
    pub const fn explanation(self) -> &'static str {
        match self {
            Self::Operator => "this operator must recreate a pod that fails over",
            Self::Service(SharedService::Dns) => {
                "clients need the cluster's DNS to find their pods"
            }
            Self::Service(SharedService::Webhook) => "new pods would wait for this webhook",
        }
    }
}
