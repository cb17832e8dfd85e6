# docs/install.md explains these values. values.schema.json refuses any other key.

# The image that contains all Holdfast programs.
image:
  repository: localhost/holdfast
  # Empty: the chart's appVersion.
  tag: ""
  # Always, IfNotPresent or Never. It also applies to the sidecars.
  pullPolicy: IfNotPresent
# Secrets in the release's namespace, as [{name: SECRET}].
imagePullSecrets: []

# Kubelet's root directory on the nodes. `holdfast preflight` finds it.
kubeletDirectory: /var/lib/kubelet
# Holdfast's state directory on the nodes: the Raft log, sockets, and pool files.
directory: /var/lib/holdfast

# Where each node stores replicas: a list of up to 16 pools. A pool is one of
#   {device: /dev/disk/by-id/...}     a blank disk or partition
#   {file: pool, size: 20Gi}          a file in `directory`, fully allocated unless `sparse: true` is added
#   {loop: pool, size: 20Gi}          a loop device with direct I/O over such a file
# with an optional class, `priorityIo`: high, medium or low, and `mode`: cordoned or draining. A larger `size` expands a pool,
# and one that is taken off the list is drained and then released. A node without a pool still votes and runs pods with volumes.
pools:
  # For every node that `nodes` does not name.
  default:
  - {file: pool, size: 20Gi}
  # By node name, such as {db-1: [{device: /dev/nvme1n1}], witness: []}.
  nodes: {}
# Failure domains by node name, such as {db-1: rack-1}. The replicas of a volume are spread over them.
zones: {}

# The subnet that carries replication, such as 10.20.0.0/24 or fd00:20::/64. Every node needs an address in it.
# Empty: the nodes' Kubernetes addresses, which Raft and the control API always use.
storageNetwork: ""

# Number of nodes that must register before the cluster starts: 1, 3 or 5. auto is 3, or 1 if there are fewer than three nodes.
initialVoters: auto

# The default StorageClass: holdfast-replicated, holdfast-single or none. With auto, the controllers choose: none if the cluster has
# another default, holdfast-single if it has only one node, and otherwise holdfast-replicated.
defaultClass: auto

# Hand pods with `schedulerName: stork` to the default scheduler. Only for clusters without STORK (docs/from-portworx.md).
replaceStork: false

snapshots:
  # Adds csi-snapshotter and a VolumeSnapshotClass. Requires the CRDs and the controller of external-snapshotter.
  enabled: false
  # With snapshots, adds a VolumeGroupSnapshotClass. Requires the CRDs of groupsnapshot.storage.k8s.io/v1.
  groups: false
  # With snapshots, lets backup tools ask for changed blocks. Requires the CRD of cbt.storage.k8s.io/v1beta1.
  metadata: false
  # The most snapshots that the users of these classes can take of one volume; 0 for no limit.
  perVolume: 0
backups:
  # Adds the definitions of targets, schedules and restores (docs/backup.md), and lets the controllers start Jobs in this namespace.
  enabled: true
virtualMachines:
  # Adds the StorageClass holdfast-vm, whose raw block volumes can migrate live (docs/virtual-machines.md).
  enabled: false
  # With that class, fills its StorageProfile and selects CSI clones. Requires CDI, and `helm upgrade --take-ownership`.
  storageProfile: false
drainProtection:
  # `kubectl drain` waits while its node has a volume's last in-sync replica or is needed for the quorum. Adds a small pod to each node.
  enabled: true
volumeAttributesClasses:
  # Adds classes that change a volume's replica count or pool class. Requires Kubernetes 1.34.
  enabled: false
monitoring:
  # Adds a PodMonitor, alerts and a Grafana dashboard. Requires the Prometheus Operator.
  enabled: false
  # https: metrics require the client certificate in the Secret holdfast-metrics. http: any client that reaches the pods can read them.
  scheme: https
  # Labels of the PodMonitor and PrometheusRule. kube-prometheus-stack ignores both unless `release` is the name of its Helm release.
  labels: {release: kube-prometheus-stack}
web:
  # Publishes the web UI under this name, through an Ingress whose certificate is the Secret holdfast-web (docs/gitops.md).
  host: ""
  ingressClassName: ""
  # Use an HTTPRoute to these Gateways instead, such as [{name: internal, namespace: network, sectionName: https}].
  parentRefs: []
  # Of the Ingress or the HTTPRoute.
  annotations: {}
admissionPolicies:
  # The ValidatingAdmissionPolicies that only annotate the audit log instead of refusing, such as [holdfast-guards] (docs/security.md).
  auditOnly: []
  # Where the Secrets of encrypted volumes may be, besides Holdfast's namespace and that of their claim.
  secretNamespaces: []
# On OpenShift: adds the SecurityContextConstraints that admit Holdfast's pods.
securityContextConstraints: false
networkPolicies:
  # Closes the ports of Holdfast's pods, except these four. It has no effect unless the network plugin enforces NetworkPolicies.
  enabled: true
  # Who may connect to each, as the peers of a NetworkPolicy, such as [{ipBlock: {cidr: 10.0.0.0/24}}]. Empty: any client.
  from:
    # The webhooks, which the API servers call.
    placement: []
    metrics: []
    web: []
    # Changed block tracking.
    metadata: []

# The kernel interface to volumes: auto, fuse-loop, kernel-nbd or ublk. A change applies to a volume
# at its next attach. auto never selects ublk; see docs/install.md for its requirements and limits.
frontend: auto

# Replicas that move by themselves, one at a time (docs/operating.md).
rebalancing:
  # Out of pools that are nearly full, and to new nodes and disks.
  pools: true
  # To the node of a pod that has no local replica.
  locality: true
  # How long a new node or disk, or such a pod, waits for them.
  afterSeconds: 300

# An upgrade can be rolled back until it is finalized (docs/upgrade.md).
upgrade:
  # Start a node's new pod before the old one stops, which shortens the pause of I/O. The node must fit the requests of both.
  overlap: true
  # false: wait for `holdfast cluster finalize`.
  finalize: true
  # How long all nodes must have been healthy on the new release.
  afterSeconds: 600

# When an outage counts as a failure (docs/failover.md). Required: link < node, and node + disk + reconnect < io.
timeoutSeconds:
  # A silent replica is unreachable (2 to 9).
  link: 2
  # A silent node is down, and its pods are moved. `holdfast cluster failure-timeout` overrides this without a restart.
  node: 3
  # A volume continues without a replica whose disk has stalled (at least 4).
  disk: 6
  # Extra time for nodes and replicas to return after the cluster had no quorum.
  reconnect: 10
  # Waiting I/O fails, unless the StorageClass sets io_timeout_seconds.
  io: 300

replicator:
  # Memory for I/O buffers on each node, in MiB (16 to 4096). One volume can have a quarter of it in flight.
  bufferMiB: 96
  # Further flags from `replicator --help`, such as [--scrub-days=14].
  extraArgs: []

# Log level: error, warn, info, debug or trace.
log: info

# The nodes that run Holdfast. Pods on other nodes cannot use its volumes.
nodeSelector: {kubernetes.io/os: linux}
# Added to all of Holdfast's pods.
podLabels: {}
podAnnotations: {}

# The pods of the DaemonSets holdfast-node and holdfast-devices.
node:
  priorityClassName: system-node-critical
  # Storage must keep running on a node regardless of its taints. Holdfast's own taint is always tolerated.
  tolerations: [{operator: Exists}]
  # Where kernel.io_uring_disabled is 2, as on RHEL, set it to 1. Only privileged processes may then use io_uring.
  enableIoUring: false

# The pods of the Deployment holdfast-controller, which provision volumes and run failover. They are spread over the nodes.
# The same values apply to holdfast-web, and all but `replicas` to holdfast-ca. Of `affinity`, those two get only nodeAffinity.
controller:
  replicas: 3
  # Empty: the class holdfast-controller, which the chart then creates.
  priorityClassName: ""
  # In addition to `nodeSelector`.
  nodeSelector: {}
  affinity: {}
  # The usual taints of control-plane nodes.
  tolerations:
  - {key: node-role.kubernetes.io/control-plane, operator: Exists}
  - {key: node-role.kubernetes.io/master, operator: Exists}
  - {key: CriticalAddonsOnly, operator: Exists}

# The two pods of the Deployment holdfast-ca. Root on their nodes can obtain the CA's key, so choose nodes without tenants' pods.
ca:
  # If set, it replaces the other node selectors. The CA needs no replicator on its node.
  nodeSelector: {}

# By container. Without `limits.memory`, all but the mover get a limit far above their needs, which on the nodes follows from `pools`.
resources:
  # Set no CPU limit: a replicator that gets no CPU time for 3 s is considered down. Allow 60 MB of memory for each TiB allocated in
  # the node's pool. The init container reads the pool too, and gets the same resources.
  replicator: {requests: {cpu: 500m, memory: 256Mi}}
  # A node needs up to 60 MB more for each shared volume that it serves, and any node that uses one may become its server.
  csiNode: {requests: {cpu: 10m, memory: 32Mi}}
  fdStore: {requests: {cpu: 1m, memory: 8Mi}}
  nodeSidecars: {requests: {cpu: 1m, memory: 16Mi}}
  controller: {requests: {cpu: 10m, memory: 32Mi}}
  # The webhooks, the web UI and the metrics. The limit keeps a flood of requests from harming the node. With less CPU time, the
  # webhooks miss their timeouts on a busy node.
  web: {requests: {cpu: 100m, memory: 32Mi}, limits: {memory: 512Mi}}
  ca: {requests: {cpu: 5m, memory: 16Mi}}
  # csi-controller and the CSI sidecars.
  controllerSidecars: {requests: {cpu: 10m, memory: 32Mi}}
  # The Jobs of backups and restores.
  mover: {requests: {cpu: 100m, memory: 256Mi}}

# Images of the Kubernetes CSI sidecars.
sidecars:
  provisioner: {repository: registry.k8s.io/sig-storage/csi-provisioner, tag: v6.4.1}
  snapshotter: {repository: registry.k8s.io/sig-storage/csi-snapshotter, tag: v8.7.1}
  snapshotMetadata: {repository: registry.k8s.io/sig-storage/csi-snapshot-metadata, tag: v1.1.0}
  resizer: {repository: registry.k8s.io/sig-storage/csi-resizer, tag: v2.3.1}

# Adds the Namespace object, labelled for privileged pods. Only for `helm template`: `helm install` needs its namespace beforehand.
createNamespace: false
