//! Gathers statistics from all nodes concurrently.

use crate::api::control_client::ControlClient;
use crate::api::{GetStatisticsRequest, Node, Statistics};
use crate::{Client, Endpoint, Error, MAX_STATE};
use std::collections::BTreeMap;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::Status;

const CALL: &str = "GetStatistics";

impl Client {
    /// Returns the statistics or error of each of `nodes` (from GetCluster), by node id. The nodes
    /// are queried concurrently and without retries, so this takes at most the client's deadline,
    /// however many of them hang.
    pub async fn gather_statistics(
        &self,
        nodes: &[Node],
    ) -> BTreeMap<u64, Result<Statistics, Error>> {
        let ask = |node: &Node| {
            let client = self.clone();
            let node = node.clone();
            async move { (node.node, client.statistics_of(&node).await) }
        };
        nodes.iter().map(ask).collect::<JoinSet<_>>().join_all().await.into_iter().collect()
    }

    async fn statistics_of(&self, node: &Node) -> Result<Statistics, Error> {
        let endpoint: Endpoint = node.control_address.parse()?;
        let mut control =
            ControlClient::new(self.channel(&endpoint)).max_decoding_message_size(MAX_STATE);
        let asked = control.get_statistics(self.request(GetStatisticsRequest {}, self.deadline));
        let status = match timeout(self.deadline, asked).await {
            Err(_) => return Err(Error::Deadline { call: CALL, after: self.deadline, last: None }),
            Ok(Ok(answer)) if answer.get_ref().node == node.node => return Ok(answer.into_inner()),
            Ok(Ok(other)) => Status::not_found(format!(
                "node {} answers at the address of node {}",
                other.get_ref().node,
                node.node
            )),
            Ok(Err(status)) => status,
        };
        Err(Error::Status { call: CALL, endpoint: endpoint.to_string(), status: Box::new(status) })
    }
}
