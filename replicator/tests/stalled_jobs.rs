//! With complete daemons, a job that makes no progress is reported with the reason.

use crate::common::{Cluster, until, volume_of};
use client::api::{CreateVolumeRequest, PoolMode};
use health::{Condition, Health, Observer, assess};

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "only in `make prove`"]
async fn drain_without_a_destination_is_reported_until_it_is_cancelled() {
    let cluster = Cluster::start().await;
    let one = cluster.client(1);
    let request = CreateVolumeRequest { repl: 3, ..volume_of("v", 16 << 20) };
    let pool = one.create_volume(request).await.unwrap().replicas.remove(0).pool_id;
    one.set_pool_mode(&pool, PoolMode::Draining).await.unwrap();
    let mut observer = Observer::new(one.clone());
    let reason = until("the drain is reported", async || {
        let reasons = assess(&observer.observe_summary().await).reasons;
        reasons.into_iter().find(|reason| reason.condition == Condition::JobStalled)
    })
    .await;
    assert!(reason.text.starts_with("the drain of v has made no progress"), "{reason:?}");
    assert!(reason.text.contains("no other pool can take the replica"), "{reason:?}");

    one.set_pool_mode(&pool, PoolMode::Active).await.unwrap();
    until("the cluster is healthy", async || {
        (assess(&observer.observe().await).health == Health::Healthy).then_some(())
    })
    .await;
}
