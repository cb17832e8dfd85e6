# Everything that `holdfast install --generate` and `helm install` can set. The templates use plain values,
# no loops, and one condition, whether the cluster has an API, so that both render them alike. Helm asks
# the cluster; `holdfast install` is told with --with.

# The image with all of Holdfast's programs.
image: localhost/holdfast:0.1.0
# Always, IfNotPresent or Never.
imagePullPolicy: IfNotPresent

# Where kubelet keeps its state on the nodes.
kubeletDirectory: /var/lib/kubelet
# Where Holdfast keeps its state on the nodes: the Raft log, sockets, and pools that are files.
directory: /var/lib/holdfast

# How many nodes found the cluster and are its first voters: 1, 3 or 5. The founding waits until so
# many nodes are there. Later nodes become voters as long as there are fewer than five.
founders: 3

# Which device or file each node's pool is (TOML): [default], or [node.NAME], with one of
#   device = "/dev/disk/by-id/..."                       all of a disk or partition
#   file = "/var/lib/holdfast/pool"  size = "20GiB"      a sparse file
#   loop = "/var/lib/holdfast/pool"  size = "20GiB"      a loop device with direct I/O over it
# and priority_io = "high", "medium" or "low". A device that holds anything else is refused.
pools: |
  [default]
  file = "/var/lib/holdfast/pool"
  size = "20GiB"

# What the replicator on each node is sure of when others want the processor or memory, too. A node whose storage gets no
# time for 3 s counts as lost. Memory: 1.3 GB for each TiB that is allocated in its pool.
replicator:
  cpu: 500m
  memory: 256Mi

# How a node's kernel reaches volumes: auto, fuse-loop, kernel-nbd or ublk. Counts for a volume from its next attach on.
# Auto never takes ublk: docs/install.md says what that needs and lacks.
frontend: auto

# Whether claims that name no StorageClass get `holdfast-replicated`.
defaultClass: true

# Copies of csi-controller, which also moves pods away from lost nodes; on different nodes where possible.
controllers: 3

# Error, warn, info, debug or trace.
log: info

monitoring:
  # https: metrics are for those with the certificate in the Secret holdfast-metrics. http: for whoever reaches the controllers' pods.
  scheme: https
  # Only where the cluster has the Prometheus Operator. kube-prometheus-stack takes monitors and rules whose label `release` is the
  # name of its own Helm release.
  release: kube-prometheus-stack

# The sidecars of the CSI project.
sidecars:
  provisioner: registry.k8s.io/sig-storage/csi-provisioner:v6.4.1
  # Only where the cluster has snapshot.storage.k8s.io/v1.
  snapshotter: registry.k8s.io/sig-storage/csi-snapshotter:v8.7.1
  resizer: registry.k8s.io/sig-storage/csi-resizer:v2.3.1
  registrar: registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.17.0
  liveness: registry.k8s.io/sig-storage/livenessprobe:v2.19.0
