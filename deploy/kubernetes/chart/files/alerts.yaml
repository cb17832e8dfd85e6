# Prometheus alerting rules; the chart wraps them in a PrometheusRule. Tested by
# ../../tests/alerts.yaml. Every controller exports the same values, so each rule takes their
# maximum or minimum, never their sum.
groups:
- name: holdfast
  rules:
  - alert: HoldfastVolumeUnavailable
    expr: max by (volume, namespace, persistentvolumeclaim) (holdfast_volume_replicas_in_sync) == 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: Volume {{ $labels.volume }} has no reachable in-sync replica.
      description: Bring back a node that has an in-sync replica; `holdfast status` names it.
  - alert: HoldfastVolumeFailed
    expr: max by (volume, namespace, persistentvolumeclaim) (holdfast_volume_failed) == 1
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: All I/O to volume {{ $labels.volume }} fails.
      description: Its pod was not recreated; the pod's Events give the reason. Delete the pod.
  - alert: HoldfastVolumeStalled
    expr: max by (volume, namespace, persistentvolumeclaim) (holdfast_volume_oldest_request_seconds) > 30
    labels: {severity: critical}
    annotations:
      summary: A request to volume {{ $labels.volume }} has waited for more than 30 s.
      description: A pool is probably full; the claim's Events name it. Free space in that pool before the volume fails.
  - alert: HoldfastShareNotServed
    expr: max by (volume, namespace, persistentvolumeclaim) (holdfast_volume_share_unserved) == 1
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: The shared volume {{ $labels.volume }} has no server.
      description: Its I/O waits on all nodes. Run `holdfast why` with the claim.
  - alert: HoldfastVolumeDataLost
    expr: max by (volume, namespace, persistentvolumeclaim) (holdfast_volume_lost_bytes) > 0
    labels: {severity: critical}
    annotations:
      summary: Volume {{ $labels.volume }} has blocks that are damaged on every in-sync replica.
      description: Reads of these blocks fail. `holdfast why` lists them. Restore them from a backup, or accept the loss.
  - alert: HoldfastVolumeReplicasDiffer
    expr: max by (volume, namespace, persistentvolumeclaim) (holdfast_volume_differing_bytes_total) > 0
    labels: {severity: critical}
    annotations:
      summary: The replicas of volume {{ $labels.volume }} differ.
      description: Checksums cannot determine which replica is correct. Verify the data with the application, and check the disks.
  - alert: HoldfastVolumeDegraded
    expr: max by (volume, namespace, persistentvolumeclaim) (0 < holdfast_volume_replicas_in_sync < holdfast_volume_replicas_desired)
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: Volume {{ $labels.volume }} has fewer in-sync replicas than desired.
      description: See `holdfast status`. If no replica is being rebuilt, bring back the node that is down or add a node with free space.
  - alert: HoldfastJobStalled
    expr: max by (kind, subject) (holdfast_job_stalled_seconds)
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: The {{ $labels.kind }} of {{ $labels.subject }} is making no progress.
      description: Run `holdfast status` to see its last error.
  - alert: HoldfastDataPathBroken
    expr: max by (node, peer, cause) (holdfast_data_path_fault) == 1
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: The data path from node {{ $labels.node }} to {{ $labels.peer }} is broken ({{ $labels.cause }}).
      description: Check the MTU, the firewall and the data address. `holdfast status` has the details.
  - alert: HoldfastPoolFailed
    expr: max by (node, pool) (holdfast_pool_failed) == 1
    labels: {severity: critical}
    annotations:
      summary: The pool {{ $labels.pool }} of node {{ $labels.node }} has failed.
      description: Its disk is failing, missing or blank. The pool is reopened as soon as the disk works. Run holdfast status.
  - alert: HoldfastPoolFull
    expr: max by (node, pool) (holdfast_pool_free_bytes <= holdfast_pool_reserve_bytes)
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: The pool {{ $labels.pool }} of node {{ $labels.node }} is full.
      description: Volumes with a replica there cannot allocate space. Delete volumes or snapshots, or use `holdfast replica move`.
  - alert: HoldfastFilesystemNearlyFull
    expr: max by (node, below) (holdfast_filesystem_low) == 1
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: The filesystem below the {{ $labels.below }} of node {{ $labels.node }} is nearly full.
      description: Free up space there, but do not delete Holdfast's files. `holdfast status` shows the path and the sizes.
  - alert: HoldfastPoolFillingUp
    expr: |
      max by (node, pool) (
        holdfast_pool_free_bytes / holdfast_pool_bytes < 0.1
        or
        holdfast_pool_free_bytes / holdfast_pool_bytes < 0.4 and predict_linear(holdfast_pool_free_bytes[6h], 24 * 3600) < 0
      )
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: The pool {{ $labels.pool }} of node {{ $labels.node }} is nearly full, or will be within a day.
      description: Delete volumes or snapshots, or add a disk with `holdfast pool add`.
  - alert: HoldfastDiskErrors
    expr: |
      max by (node, pool) (increase(holdfast_disk_errors_total[1h])) > 0
      or max by (node, pool) (increase(holdfast_disk_checksum_errors_total[1h])) > 0
    labels: {severity: warning}
    annotations:
      summary: The disk {{ $labels.pool }} of node {{ $labels.node }} returns I/O errors or corrupt data.
      description: Check its SMART data and the kernel log, and run `holdfast pool drain` while it still works.
  - alert: HoldfastDiskSlow
    expr: |
      max by (node, pool) (
        rate(holdfast_disk_request_duration_seconds_sum[5m]) / (rate(holdfast_disk_request_duration_seconds_count[5m]) > 0)
      ) > 0.25
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: The mean latency of the disk {{ $labels.pool }} of node {{ $labels.node }} is above 250 ms.
      description: Every write waits for the slowest replica. Move busy volumes away, or replace the disk.
  - alert: HoldfastNodeDown
    expr: max by (node) (holdfast_node_up) == 0
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: Node {{ $labels.node }} is down.
      description: Check the machine, its network and its holdfast-node pod.
  - alert: HoldfastPodsNotMoved
    expr: max by (node) (holdfast_node_volumes_awaiting_failover) > 0
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: Node {{ $labels.node }} is down, and its pods were not moved.
      description: Run `holdfast status` to see their claims, and `holdfast why` with one of them.
  - alert: HoldfastNodeNotScraped
    expr: max by (node) (holdfast_node_scrape_success) == 0 and max by (node) (holdfast_node_up) == 1
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: Node {{ $labels.node }} is up, but its metrics cannot be collected.
      description: Pool and disk alerts cannot fire for it. Check that the controllers can reach its port 7420.
  - alert: HoldfastNoQuorum
    expr: max(holdfast_cluster_up) == 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: No controller can reach a Raft leader with a quorum.
      description: Volumes cannot be created, attached or failed over. Bring back more than half of the voters.
  - alert: HoldfastFrequentElections
    expr: max(max_over_time(holdfast_raft_term[15m])) - max(min_over_time(holdfast_raft_term[15m])) > 5
    labels: {severity: warning}
    annotations:
      summary: There were more than five Raft elections in 15 minutes.
      description: Check the voters for packet loss, slow disks under their data directories, and CPU starvation.
  - alert: HoldfastCertificateExpiring
    expr: |
      min by (node, certificate) (
        (holdfast_certificate_not_after_timestamp_seconds{certificate="node"} - time())
        / (holdfast_certificate_not_after_timestamp_seconds - holdfast_certificate_not_before_timestamp_seconds)
      ) < 0.15
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: The {{ $labels.certificate }} certificate on {{ $labels.node }} expires soon.
      description: Other nodes reject the node once it has expired. See docs/security.md for how it is renewed.
  - alert: HoldfastCaExpiring
    expr: min(holdfast_certificate_not_after_timestamp_seconds{certificate="ca"}) - time() < 90 * 86400
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: The cluster's CA expires within 90 days.
      description: It is not renewed automatically. Rotate it as docs/security.md describes, which does not pause I/O.
  - alert: HoldfastBackupOverdue
    expr: max by (volume, namespace, persistentvolumeclaim) (holdfast_volume_backup_due_timestamp_seconds > 0) < time()
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: Volume {{ $labels.volume }} has missed a scheduled backup.
      description: Run `kubectl get backupschedules` to see the error.
  - alert: HoldfastPodsRefused
    expr: max by (role) (holdfast_pods_refused) == 1
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: Kubernetes refuses Holdfast's {{ $labels.role }} pods.
      description: Without guards a drain does not wait, and without movers no backup runs. `holdfast status` shows the refusal.
  - alert: HoldfastMetricsAbsent
    expr: absent(holdfast_cluster_up)
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: Prometheus is not scraping any Holdfast controller.
      description: No other Holdfast alert can fire. Check the holdfast-web pods and the Prometheus targets.
