//! With complete daemons, a job that makes no progress is reported with the reason.

use crate::common::{Cluster, until, volume_of};
use client::api::job_report::Subject;
use client::api::{CreateVolumeRequest, JobReport, PoolMode, ReportJobsRequest};
use health::{Condition, Health, Observer, diagnose};

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn stalled_drain_schedule_and_merge_are_reported_until_they_end() {
    let cluster = Cluster::start().await;
    let one = cluster.client(1);
    let request = CreateVolumeRequest { repl: 3, ..volume_of("v", 16 << 20) };
    let pool = one.create_volume(request).await.unwrap().replicas.remove(0).pool_id;
    one.set_pool_mode(&pool, PoolMode::Draining).await.unwrap();
    // A file has no read errors, so the test reports the merge in place of its node.
    let report = |subject, error: &str| JobReport {
        subject: Some(subject),
        done: 0,
        last_error: error.into(),
    };
    let jobs = vec![
        report(Subject::Schedule("shop/nightly".into()), "access denied"),
        report(Subject::PoolId(pool.clone()), "cannot read the disk"),
    ];
    one.report_jobs(&ReportJobsRequest { jobs }).await.unwrap();
    let mut observer = Observer::new(one.clone());
    for (job, error) in [
        ("the drain of v has made no progress", "no other pool can take the replica"),
        ("schedule shop/nightly fails", "access denied"),
        ("the merge of the pool of", "cannot read the disk"),
    ] {
        let reason = until(job, async || {
            let reasons = diagnose(&observer.observe_summary().await, &Default::default()).findings;
            reasons.into_iter().find(|reason| reason.text.contains(job))
        })
        .await;
        assert_eq!(reason.condition, Condition::JobStalled);
        assert!(reason.text.contains(error), "{reason:?}");
    }

    one.report_jobs(&ReportJobsRequest::default()).await.unwrap();
    one.set_pool_mode(&pool, PoolMode::Active).await.unwrap();
    until("the cluster is healthy", async || {
        (diagnose(&observer.observe().await, &Default::default()).health == Health::Healthy)
            .then_some(())
    })
    .await;
}
