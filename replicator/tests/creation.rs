//! A pool creates a replica as soon as the metadata name it.

use crate::common::{Cluster, HANG_TIMEOUT, volume_of};
use client::api::CreateVolumeRequest;
use tokio::time::timeout;

/// The periodic pass hides a missed change from tests that create only a few volumes. It runs every
/// 10 s, so it cannot create this many before the hang timeout.
const VOLUMES: usize = 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn new_volumes_do_not_wait_for_the_periodic_pass_over_their_pool() {
    let cluster = Cluster::start_with(1, |_| {}).await;
    let client = cluster.client(1);
    let one_after_another = async {
        for number in 0..VOLUMES {
            let name = format!("v{number}");
            let request = CreateVolumeRequest { repl: 1, ..volume_of(&name, 4 << 20) };
            client.create_volume(request).await.unwrap();
        }
    };
    timeout(HANG_TIMEOUT, one_after_another).await.expect("all volumes are created");
}
