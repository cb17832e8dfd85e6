# Chart values for slow guests, as in tests/kubernetes/tests/installation/shared.rs, and with snapshots.
controller: {replicas: 1, nodeSelector: {kubernetes.io/hostname: n1}}
drainProtection: {enabled: false}
pools: {default: [{file: pool, size: 20Gi, sparse: true}]}
resources:
  replicator: {requests: {cpu: 200m}}
  csiNode: {requests: {cpu: 250m}}
snapshots: {enabled: true}
timeoutSeconds: {link: 9, node: 20, disk: 30}
