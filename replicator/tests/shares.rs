//! The control plane of shared volumes (R35). The tests play csi-node's part.

use crate::common::{Cluster, HANG_TIMEOUT, until, volume_of};
use client::Client;
use client::api::{
    ClusterView, ConfirmShareRequest, CreateVolumeRequest, NodeShare, NodeShares, Passphrases,
    SyncResult,
};
use tokio::time::timeout;
use tonic::Streaming;
use types::ErrorCode;

/// Waits until the node's only share is as `wanted`.
async fn next(stream: &mut Streaming<NodeShares>, wanted: fn(&NodeShare) -> bool) -> NodeShare {
    loop {
        let update = timeout(HANG_TIMEOUT, stream.message()).await.unwrap().unwrap().unwrap();
        if let Some(share) = update.shares.into_iter().find(wanted) {
            return share;
        }
    }
}

/// Creates a volume with a replica on each node, of which each node is a client with its id as the session.
async fn shared_volume(cluster: &Cluster) -> String {
    let request = CreateVolumeRequest { repl: 3, ..volume_of("shared", 8 << 20) };
    let id = cluster.client(1).create_volume(request).await.unwrap().volume_id;
    for node in 1..=3 {
        let client = cluster.client(node);
        let join = async || client.join_share(&id, None).await.ok();
        assert_eq!(until("the cluster version is raised", join).await.session, node as u64);
    }
    id
}

/// Attaches the volume without a kernel device, and confirms that the node serves.
async fn serve(client: &Client, id: &str) -> ConfirmShareRequest {
    let epoch = client.attach_volume(id, "nbd").await.unwrap().epoch;
    let request = ConfirmShareRequest { volume_id: id.into(), epoch, port: 7, cut_off: Vec::new() };
    client.confirm_share(request.clone()).await.unwrap();
    request
}

fn code<T: std::fmt::Debug>(result: Result<T, client::Error>) -> Option<ErrorCode> {
    ErrorCode::find(&result.unwrap_err().message())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn client_takes_over_from_a_dead_server_past_a_client_without_csi_node() {
    let mut cluster = Cluster::start().await;
    let id = shared_volume(&cluster).await;
    let [one, two, three] = [1, 2, 3].map(|node| cluster.client(node));
    let impaired =
        async || two.view_cluster(ClusterView::NeedsAttention).await.unwrap().volumes.len();
    assert_eq!(impaired().await, 1);
    let confirmation = serve(&one, &id).await;
    assert_eq!(impaired().await, 0);
    assert_eq!(code(two.confirm_share(confirmation).await), Some(ErrorCode::ConcurrentOperation));
    let mut stream = three.watch_shares().await.unwrap();
    let first = next(&mut stream, |_| true).await;
    assert!(!first.serve && first.share.unwrap().server_address.ends_with(":7"));

    // Only node 3 has a csi-node that syncs, which must not keep the snapshot from being taken.
    let (mut requests, results) = three.sync_filesystems().await.unwrap();
    let sync = async {
        let request = timeout(HANG_TIMEOUT, requests.message()).await.unwrap().unwrap().unwrap();
        assert!(request.share_client && request.volume_id == id);
        let result = SyncResult { request_id: request.request_id, ..Default::default() };
        results.send(result).await.unwrap();
    };
    let (snapshot, ()) = tokio::join!(two.create_snapshot("s", &id), sync);
    assert!(snapshot.unwrap().ready);

    cluster.node(1).kill().unwrap();
    next(&mut stream, |share| share.serve).await;
    serve(&three, &id).await;
    let share = two.get_volume(&id).await.unwrap().share.unwrap();
    assert!(share.clients.iter().map(|client| client.session).eq([2, 3]));
    assert_eq!(share.server, 3);

    // The restarted daemon's own state still has it as the server.
    cluster.node(1).start().unwrap();
    let update = one.watch_shares().await.unwrap().message().await.unwrap().unwrap();
    assert_eq!(update.shares, []);
    assert_eq!(code(one.attach_share(&id, 1, None).await), Some(ErrorCode::ShareSessionEnded));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn each_client_of_an_encrypted_share_needs_the_passphrase() {
    let cluster = Cluster::start_with(1, |_| {}).await;
    let client = cluster.client(1);
    let request = CreateVolumeRequest { repl: 1, encrypted: true, ..volume_of("secret", 8 << 20) };
    let id = client.create_volume(request).await.unwrap().volume_id;
    let given = |byte| Some(Passphrases { current: vec![byte; 16], previous: Vec::new() });
    let join = async || client.join_share(&id, given(b'a')).await.ok();
    let key = until("the cluster version is raised", join).await.key.unwrap();
    assert_eq!(format!("{key:?}"), "VolumeKey { .. }");
    for wrong in [None, given(b'b')] {
        assert_eq!(code(client.join_share(&id, wrong).await), Some(ErrorCode::VolumeLocked));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "only in `make prove`"]
async fn server_without_csi_node_releases_its_share() {
    let cluster = Cluster::start().await;
    let id = shared_volume(&cluster).await;
    let of_server = cluster.client(1).watch_shares().await.unwrap();
    serve(&cluster.client(1), &id).await;
    let mut stream = cluster.client(2).watch_shares().await.unwrap();
    drop(of_server);
    let share = next(&mut stream, |share| share.serve).await.share.unwrap();
    assert_eq!((share.server, share.clients.len()), (0, 3));
}
