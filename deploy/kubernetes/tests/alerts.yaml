# Input for `promtool test rules`, run by tests/e2e/tests/metrics.rs. Each alert must fire when it
# should, only once for all exporters, and not for similar but harmless input. One sample per
# minute.
rule_files: [../chart/files/alerts.yaml]
tests:
- name: a node is down, while its exporter still runs and is cut off
  interval: 1m
  input_series:
  - {series: 'holdfast_health', values: 1+0x12}
  - {series: 'holdfast_cluster_up{instance="a"}', values: 1+0x12}
  - {series: 'holdfast_cluster_up{instance="b"}', values: 1+0x12}
  - {series: 'holdfast_cluster_up{instance="cut"}', values: 0+0x12}
  - {series: 'holdfast_finding{instance="cut",condition="NoLeader",health="in danger"}', values: 1+0x12}
  - series: 'holdfast_finding{instance="a",condition="NodeDown",health="degraded",node="n1",symptom="a node is down",next="Start n1."}'
    values: 1+0x12
  - series: 'holdfast_finding{instance="b",condition="NodeDown",health="degraded",node="n1",symptom="a node is down",next="Start n1."}'
    values: 1+0x12
  - {series: 'holdfast_finding{instance="a",condition="UnderReplicated",health="degraded",caused_by="NodeDown"}', values: 1+0x12}
  - {series: 'holdfast_finding{instance="a",condition="PodsNotMoved",health="degraded",node="n1",caused_by="NodeDown"}', values: 1+0x12}
  - {series: 'holdfast_finding{instance="a",condition="NodeDown",health="degraded",node="rebooted"}', values: _x8 1 1 1 stale}
  - {series: 'holdfast_finding{instance="a",condition="ClaimStuck",health="degraded"}', values: 1+0x12}
  promql_expr_test:
  - expr: &firing count without (alertstate, severity, symptom) (ALERTS{alertstate="firing"})
    eval_time: 11m
    exp_samples:
    - {value: 1, labels: '{alertname="HoldfastDegraded",condition="NodeDown",node="n1"}'}
    - {value: 1, labels: '{alertname="HoldfastPodsNotMoved",node="n1"}'}
    - {value: 1, labels: '{alertname="HoldfastWorkloadStuck",condition="ClaimStuck"}'}
  alert_rule_test:
  - alertname: HoldfastDegraded
    eval_time: 6m
    exp_alerts:
    - exp_labels: {severity: warning, condition: NodeDown, node: n1, symptom: a node is down}
      exp_annotations:
        summary: 'Holdfast: a node is down (n1).'
        description: Start n1. `holdfast status` shows the evidence and the claims.

- name: the alert of a volume has the claim's labels
  interval: 1m
  input_series:
  - {series: 'holdfast_health', values: 2+0x12}
  - series: 'holdfast_volume_finding{volume="pvc-1",namespace="shop",persistentvolumeclaim="db",health="in danger",symptom="I/O is paused"}'
    values: 1+0x12
  - {series: 'holdfast_volume_finding{volume="short",health="degraded",condition="UnderReplicated"}', values: 1+0x5 stale}
  - {series: 'holdfast_volume_finding{volume="short",health="degraded",condition="JobStalled"}', values: _x6 1+0x6}
  - {series: 'holdfast_volume_finding{volume="rebuilt",health="degraded"}', values: 1+0x8 stale}
  promql_expr_test:
  - expr: *firing
    eval_time: 12m
    exp_samples:
    - {value: 1, labels: '{alertname="HoldfastVolumeInDanger",volume="pvc-1",namespace="shop",persistentvolumeclaim="db"}'}
    - {value: 1, labels: '{alertname="HoldfastVolumeDegraded",volume="short"}'}
  alert_rule_test:
  - alertname: HoldfastVolumeInDanger
    eval_time: 2m
    exp_alerts:
    - exp_labels: {severity: critical, volume: pvc-1, namespace: shop, persistentvolumeclaim: db}
      exp_annotations:
        summary: 'Volume shop/db: I/O is paused.'
        description: Run `holdfast why` with the name of the volume or its claim.

- name: pools and disks
  interval: 1m
  input_series:
  - {series: 'holdfast_health', values: 0+0x20}
  - {series: 'holdfast_pool_bytes{node="full"}', values: 1000+0x20}
  - {series: 'holdfast_pool_free_bytes{node="full"}', values: 50+0x20}
  - {series: 'holdfast_pool_bytes{node="filling"}', values: 1000+0x20}
  - {series: 'holdfast_pool_free_bytes{node="filling"}', values: 300-1x20}
  - {series: 'holdfast_pool_bytes{node="new"}', values: 1000+0x20}
  - {series: 'holdfast_pool_free_bytes{node="new"}', values: 1000-5x20}
  - {series: 'holdfast_pool_bytes{node="steady"}', values: 1000+0x20}
  - {series: 'holdfast_pool_free_bytes{node="steady"}', values: 200+0x20}
  - {series: 'holdfast_disk_errors_total{node="failing",operation="read"}', values: 0 1+0x19}
  - {series: 'holdfast_disk_errors_total{node="restarted",operation="read"}', values: 7 0+0x19}
  - {series: 'holdfast_disk_errors_total{node="rotting",operation="read"}', values: 0+0x20}
  - {series: 'holdfast_disk_checksum_errors_total{node="rotting"}', values: 0 1+0x19}
  promql_expr_test:
  - expr: *firing
    eval_time: 20m
    exp_samples:
    - {value: 1, labels: '{alertname="HoldfastPoolFillingUp",node="full"}'}
    - {value: 1, labels: '{alertname="HoldfastPoolFillingUp",node="filling"}'}
    - {value: 1, labels: '{alertname="HoldfastDiskErrors",node="failing"}'}
    - {value: 1, labels: '{alertname="HoldfastDiskErrors",node="rotting"}'}

- name: gaps in the diagnosis, while a new node learns the term
  interval: 1m
  input_series:
  - {series: 'holdfast_health', values: 0+0x12}
  - {series: 'holdfast_diagnosis_complete', values: 0+0x12}
  - {series: 'holdfast_volume_oldest_request_seconds{volume="hung"}', values: 0+0x11 45}
  - {series: 'holdfast_volume_oldest_request_seconds{volume="slow"}', values: 3+0x12}
  - {series: 'holdfast_node_up{node="silent"}', values: 1+0x12}
  - {series: 'holdfast_node_scrape_success{node="silent"}', values: 0+0x12}
  - {series: 'holdfast_node_up{node="down"}', values: 0+0x12}
  - {series: 'holdfast_node_scrape_success{node="down"}', values: 0+0x12}
  - {series: 'holdfast_raft_term{node="healthy"}', values: 40 41+0x11}
  - {series: 'holdfast_raft_term{node="new"}', values: 0 41+0x11}
  promql_expr_test:
  - expr: *firing
    eval_time: 12m
    exp_samples:
    - {value: 1, labels: '{alertname="HoldfastDiagnosisIncomplete"}'}
    - {value: 1, labels: '{alertname="HoldfastVolumeStalled",volume="hung"}'}
    - {value: 1, labels: '{alertname="HoldfastNodeNotScraped",node="silent"}'}

- name: no leader, then no exporter
  interval: 1m
  input_series:
  - {series: 'holdfast_health', values: 2+0x8}
  - {series: 'holdfast_cluster_up{instance="a"}', values: 0+0x8}
  - {series: 'holdfast_finding{instance="a",condition="NoLeader",health="in danger"}', values: 1+0x8}
  - {series: 'holdfast_raft_term{node="n1"}', values: 1+1x8}
  promql_expr_test:
  - expr: *firing
    eval_time: 8m
    exp_samples:
    - {value: 1, labels: '{alertname="HoldfastInDanger",condition="NoLeader"}'}
    - {value: 1, labels: '{alertname="HoldfastFrequentElections"}'}
  - expr: *firing
    eval_time: 30m
    exp_samples:
    - {value: 1, labels: '{alertname="HoldfastMetricsAbsent"}'}
