# The values for `helm install` and `holdfast install --generate`. So that both render the same
# manifests, the templates use no loops and only one kind of condition: whether the cluster has an
# API. Helm asks the cluster; `holdfast install` takes the answer from --with.

# The image that contains all Holdfast programs.
image: localhost/holdfast:0.1.0
# Always, IfNotPresent or Never.
imagePullPolicy: IfNotPresent

# Kubelet's root directory on the nodes.
kubeletDirectory: /var/lib/kubelet
# Holdfast's state directory on the nodes: the Raft log, sockets, and file-backed pools.
directory: /var/lib/holdfast

# Number of nodes that bootstrap the cluster as its initial Raft voters: 1, 3 or 5. Bootstrap waits
# until that many nodes have registered. Later nodes become voters until there are five.
initialVoters: 3

# The storage pool of each node (TOML). Each table, [default] or [node.NAME], has one of
#   device = "/dev/disk/by-id/..."                       a whole disk or partition
#   file = "/var/lib/holdfast/pool"  size = "20GiB"      a file, fully allocated at the first start
#   loop = "/var/lib/holdfast/pool"  size = "20GiB"      a loop device with direct I/O over it
# and optionally priority_io = "high", "medium" or "low". A device that contains other data is
# refused, and so is a file that does not fit. With sparse = true a file is not allocated in advance.
pools: |
  [default]
  file = "/var/lib/holdfast/pool"
  size = "20GiB"

# CPU and memory requests of the replicator container. A replicator that gets no CPU time for 3 s is
# considered down. Allow 1.3 GB of memory for each TiB allocated in the node's pool.
replicator:
  cpu: 500m
  memory: 256Mi

# The kernel interface to volumes: auto, fuse-loop, kernel-nbd or ublk. A change applies to a volume
# at its next attach. auto never selects ublk; see docs/install.md for its requirements and limits.
frontend: auto

# When an outage counts as a failure (docs/failover.md). A replicator does not start unless link < node and
# node + disk + reconnect < io.
timeoutSeconds:
  # A silent replica is unreachable (2 to 9).
  link: 2
  # A silent node is down, and its pods are moved.
  node: 3
  # A volume continues without a replica whose disk has stalled (at least 4).
  disk: 6
  # Extra time for nodes and replicas to return after the cluster had no quorum.
  reconnect: 10
  # Waiting I/O fails, unless the StorageClass sets io_timeout_seconds.
  io: 300

# Whether `holdfast-replicated` is the default StorageClass.
defaultClass: true

# Number of csi-controller pods, spread over the nodes. They also run failover.
controllers: 3

# Log level: error, warn, info, debug or trace.
log: info

monitoring:
  # https: metrics require the client certificate in the Secret holdfast-metrics. http: any client that can reach the controller pods can read them.
  scheme: https
  # The `release` label of the PodMonitor and PrometheusRule (Prometheus Operator only). kube-prometheus-stack ignores them unless it equals the name of its Helm release.
  release: kube-prometheus-stack

# Images of the Kubernetes CSI sidecars.
sidecars:
  provisioner: registry.k8s.io/sig-storage/csi-provisioner:v6.4.1
  # Used only if the cluster has snapshot.storage.k8s.io/v1.
  snapshotter: registry.k8s.io/sig-storage/csi-snapshotter:v8.7.1
  resizer: registry.k8s.io/sig-storage/csi-resizer:v2.3.1
  registrar: registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.17.0
  liveness: registry.k8s.io/sig-storage/livenessprobe:v2.19.0
