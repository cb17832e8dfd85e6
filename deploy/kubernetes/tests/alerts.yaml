# Input for `promtool test rules`, run by tests/e2e/tests/metrics.rs. Each alert must fire when it
# should, only once for all controllers, and not for similar but harmless input. One sample per
# minute.
rule_files: [../chart/files/alerts.yaml]
tests:
- name: replicas
  interval: 1m
  input_series:
  - {series: 'holdfast_cluster_up', values: 1+0x30}
  - {series: 'holdfast_volume_replicas_desired{volume="short",pod="a"}', values: 2+0x30}
  - {series: 'holdfast_volume_replicas_in_sync{volume="short",pod="a"}', values: 1+0x30}
  - {series: 'holdfast_volume_replicas_desired{volume="short",pod="b"}', values: 2+0x30}
  - {series: 'holdfast_volume_replicas_in_sync{volume="short",pod="b"}', values: 1+0x30}
  - {series: 'holdfast_volume_replicas_desired{volume="rebuilt"}', values: 2+0x30}
  - {series: 'holdfast_volume_replicas_in_sync{volume="rebuilt"}', values: 1+0x8 2+0x21}
  - {series: 'holdfast_volume_replicas_desired{volume="gone"}', values: 2+0x30}
  - {series: 'holdfast_volume_replicas_in_sync{volume="gone"}', values: 0+0x30}
  - {series: 'holdfast_job_stalled_seconds{kind="rebuild",subject="short"}', values: 60+60x30}
  - {series: 'holdfast_job_stalled_seconds{kind="move",subject="slow"}', values: 60 120 stale}
  - {series: 'holdfast_pods_refused{role="guard"}', values: 0+0x8 1+0x21}
  - {series: 'holdfast_pods_refused{role="mover"}', values: 1 1 0+0x28}
  promql_expr_test:
  - expr: &firing count without (alertstate, severity) (ALERTS{alertstate="firing"})
    eval_time: 8m
    exp_samples:
    - {value: 1, labels: '{alertname="HoldfastVolumeUnavailable",volume="gone"}'}
  - expr: *firing
    eval_time: 20m
    exp_samples:
    - {value: 1, labels: '{alertname="HoldfastVolumeUnavailable",volume="gone"}'}
    - {value: 1, labels: '{alertname="HoldfastVolumeDegraded",volume="short"}'}
    - {value: 1, labels: '{alertname="HoldfastJobStalled",kind="rebuild",subject="short"}'}
    - {value: 1, labels: '{alertname="HoldfastPodsRefused",role="guard"}'}

- name: I/O and damage
  interval: 1m
  input_series:
  - {series: 'holdfast_cluster_up', values: 1+0x3}
  - {series: 'holdfast_volume_failed{volume="bad"}', values: 1+0x3}
  - {series: 'holdfast_volume_failed{volume="good"}', values: 0 0 0 1}
  - {series: 'holdfast_volume_share_unserved{volume="bad"}', values: 1+0x3}
  - {series: 'holdfast_volume_share_unserved{volume="good"}', values: 0 0 0 1}
  - {series: 'holdfast_volume_oldest_request_seconds{volume="bad"}', values: 0 0 0 45}
  - {series: 'holdfast_volume_oldest_request_seconds{volume="good"}', values: 3+0x3}
  - {series: 'holdfast_volume_lost_bytes{volume="bad"}', values: 4096+0x3}
  - {series: 'holdfast_volume_lost_bytes{volume="good"}', values: 0+0x3}
  - {series: 'holdfast_volume_differing_bytes_total{volume="bad"}', values: 65536+0x3}
  - {series: 'holdfast_volume_differing_bytes_total{volume="good"}', values: 0+0x3}
  promql_expr_test:
  - expr: *firing
    eval_time: 3m
    exp_samples:
    - {value: 1, labels: '{alertname="HoldfastVolumeFailed",volume="bad"}'}
    - {value: 1, labels: '{alertname="HoldfastShareNotServed",volume="bad"}'}
    - {value: 1, labels: '{alertname="HoldfastVolumeStalled",volume="bad"}'}
    - {value: 1, labels: '{alertname="HoldfastVolumeDataLost",volume="bad"}'}
    - {value: 1, labels: '{alertname="HoldfastVolumeReplicasDiffer",volume="bad"}'}

- name: an alert has the claim's labels for routing, and says what to do
  interval: 1m
  input_series:
  - {series: 'holdfast_volume_failed{volume="pvc-1",namespace="shop",persistentvolumeclaim="db",pod="a"}', values: 1+0x3}
  alert_rule_test:
  - alertname: HoldfastVolumeFailed
    eval_time: 3m
    exp_alerts:
    - exp_labels: {severity: critical, volume: pvc-1, namespace: shop, persistentvolumeclaim: db}
      exp_annotations:
        summary: All I/O to volume pvc-1 fails.
        description: Its pod was not recreated; the pod's Events give the reason. Delete the pod.

- name: pools
  interval: 1m
  input_series:
  - {series: 'holdfast_cluster_up', values: 1+0x20}
  - {series: 'holdfast_pool_bytes{node="full"}', values: 1000+0x20}
  - {series: 'holdfast_pool_free_bytes{node="full"}', values: 50+0x20}
  - {series: 'holdfast_pool_reserve_bytes{node="full"}', values: 50+0x20}
  - {series: 'holdfast_pool_bytes{node="filling"}', values: 1000+0x20}
  - {series: 'holdfast_pool_free_bytes{node="filling"}', values: 300-1x20}
  - {series: 'holdfast_pool_bytes{node="new"}', values: 1000+0x20}
  - {series: 'holdfast_pool_free_bytes{node="new"}', values: 1000-5x20}
  - {series: 'holdfast_pool_bytes{node="steady"}', values: 1000+0x20}
  - {series: 'holdfast_pool_free_bytes{node="steady"}', values: 200+0x20}
  - {series: 'holdfast_pool_reserve_bytes{node="steady"}', values: 50+0x20}
  - {series: 'holdfast_filesystem_low{node="steady",below="log"}', values: 0+0x20}
  - {series: 'holdfast_filesystem_low{node="steady",below="pool"}', values: 1+0x20}
  - {series: 'holdfast_pool_failed{node="steady"}', values: 0+0x20}
  - {series: 'holdfast_pool_failed{node="failed"}', values: 1+0x20}
  promql_expr_test:
  - expr: *firing
    eval_time: 20m
    exp_samples:
    - {value: 1, labels: '{alertname="HoldfastPoolFull",node="full"}'}
    - {value: 1, labels: '{alertname="HoldfastFilesystemNearlyFull",node="steady",below="pool"}'}
    - {value: 1, labels: '{alertname="HoldfastPoolFillingUp",node="full"}'}
    - {value: 1, labels: '{alertname="HoldfastPoolFillingUp",node="filling"}'}
    - {value: 1, labels: '{alertname="HoldfastPoolFailed",node="failed"}'}

- name: data paths
  interval: 1m
  input_series:
  - {series: 'holdfast_cluster_up', values: 1+0x20}
  - {series: 'holdfast_data_path_fault{node="n1",peer="n2",cause="mtu"}', values: 1+0x20}
  - {series: 'holdfast_data_path_fault{node="n1",peer="repaired",cause="refused"}', values: 1+0x17 stale}
  promql_expr_test:
  - expr: *firing
    eval_time: 20m
    exp_samples:
    - {value: 1, labels: '{alertname="HoldfastDataPathBroken",node="n1",peer="n2",cause="mtu"}'}

- name: disks
  interval: 1m
  input_series:
  - {series: 'holdfast_cluster_up', values: 1+0x20}
  - {series: 'holdfast_disk_errors_total{node="failing",operation="read"}', values: 0 1+0x19}
  - {series: 'holdfast_disk_errors_total{node="restarted",operation="read"}', values: 7 0+0x19}
  - {series: 'holdfast_disk_errors_total{node="rotting",operation="read"}', values: 0+0x20}
  - {series: 'holdfast_disk_checksum_errors_total{node="rotting"}', values: 0 1+0x19}
  - {series: 'holdfast_disk_request_duration_seconds_sum{node="slow"}', values: 0+30x20}
  - {series: 'holdfast_disk_request_duration_seconds_count{node="slow"}', values: 0+100x20}
  - {series: 'holdfast_disk_request_duration_seconds_sum{node="busy"}', values: 0+600x20}
  - {series: 'holdfast_disk_request_duration_seconds_count{node="busy"}', values: 0+100000x20}
  promql_expr_test:
  - expr: *firing
    eval_time: 20m
    exp_samples:
    - {value: 1, labels: '{alertname="HoldfastDiskErrors",node="failing"}'}
    - {value: 1, labels: '{alertname="HoldfastDiskErrors",node="rotting"}'}
    - {value: 1, labels: '{alertname="HoldfastDiskSlow",node="slow"}'}

- name: nodes, while one controller is cut off and a new node learns the term
  interval: 1m
  input_series:
  - {series: 'holdfast_cluster_up{pod="a"}', values: 1+0x12}
  - {series: 'holdfast_cluster_up{pod="cut"}', values: 0+0x12}
  - {series: 'holdfast_node_up{node="down",pod="a"}', values: 0+0x12}
  - {series: 'holdfast_node_scrape_success{node="down",pod="a"}', values: 0+0x12}
  - {series: 'holdfast_node_up{node="silent",pod="a"}', values: 1+0x12}
  - {series: 'holdfast_node_scrape_success{node="silent",pod="a"}', values: 0+0x12}
  - {series: 'holdfast_node_up{node="healthy",pod="a"}', values: 1+0x12}
  - {series: 'holdfast_node_scrape_success{node="healthy",pod="a"}', values: 1+0x12}
  - {series: 'holdfast_node_scrape_success{node="healthy",pod="cut"}', values: 0+0x12}
  - {series: 'holdfast_node_volumes_awaiting_failover{node="down"}', values: 2+0x12}
  - {series: 'holdfast_node_volumes_awaiting_failover{node="moving"}', values: 0+0x11 1}
  - {series: 'holdfast_raft_term{node="healthy"}', values: 40 41+0x11}
  - {series: 'holdfast_raft_term{node="new"}', values: 0 41+0x11}
  - {series: 'holdfast_certificate_not_before_timestamp_seconds{node="old",certificate="node"}', values: -90000+0x12}
  - {series: 'holdfast_certificate_not_after_timestamp_seconds{node="old",certificate="node"}', values: 10000+0x12}
  - {series: 'holdfast_certificate_not_before_timestamp_seconds{node="healthy",certificate="node"}', values: -10000+0x12}
  - {series: 'holdfast_certificate_not_after_timestamp_seconds{node="healthy",certificate="node"}', values: 10000+0x12}
  promql_expr_test:
  - expr: *firing
    eval_time: 12m
    exp_samples:
    - {value: 1, labels: '{alertname="HoldfastNodeDown",node="down"}'}
    - {value: 1, labels: '{alertname="HoldfastPodsNotMoved",node="down"}'}
    - {value: 1, labels: '{alertname="HoldfastNodeNotScraped",node="silent"}'}
    - {value: 1, labels: '{alertname="HoldfastCertificateExpiring",node="old",certificate="node"}'}

- name: the CA has 90 days left after five minutes
  interval: 1m
  input_series:
  - {series: 'holdfast_cluster_up', values: 1+0x20}
  - {series: 'holdfast_certificate_not_before_timestamp_seconds{node="a",certificate="ca"}', values: -300000000+0x20}
  - {series: 'holdfast_certificate_not_after_timestamp_seconds{node="a",certificate="ca"}', values: 7776300+0x20}
  promql_expr_test:
  - {expr: *firing, eval_time: 12m, exp_samples: []}
  - expr: *firing
    eval_time: 20m
    exp_samples:
    - {value: 1, labels: '{alertname="HoldfastCaExpiring"}'}

- name: no leader, then no controller
  interval: 1m
  input_series:
  - {series: 'holdfast_cluster_up', values: 0+0x8}
  - {series: 'holdfast_raft_term{node="n1"}', values: 1+1x8}
  promql_expr_test:
  - expr: *firing
    eval_time: 8m
    exp_samples:
    - {value: 1, labels: '{alertname="HoldfastNoQuorum"}'}
    - {value: 1, labels: '{alertname="HoldfastFrequentElections"}'}
  - expr: *firing
    eval_time: 30m
    exp_samples:
    - {value: 1, labels: '{alertname="HoldfastMetricsAbsent"}'}

- name: backups
  interval: 1m
  input_series:
  - {series: 'holdfast_cluster_up', values: 1+0x30}
  - {series: 'holdfast_volume_backup_due_timestamp_seconds{volume="late",pod="a"}', values: 60+0x30}
  - {series: 'holdfast_volume_backup_due_timestamp_seconds{volume="late",pod="b"}', values: 60+0x30}
  - {series: 'holdfast_volume_backup_due_timestamp_seconds{volume="regular"}', values: 120+60x30}
  - {series: 'holdfast_volume_backup_due_timestamp_seconds{volume="unscheduled"}', values: 0+0x30}
  promql_expr_test:
  - expr: *firing
    eval_time: 20m
    exp_samples:
    - {value: 1, labels: '{alertname="HoldfastBackupOverdue",volume="late"}'}
