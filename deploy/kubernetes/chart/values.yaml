# docs/reference/chart-values.md is generated from this file, so every value needs a comment above it.
# values.schema.json refuses any other key.

image:
  # The image that contains all Holdfast programs, without its tag. In a released chart, the default is the image of that release.
  repository: localhost/holdfast
  # The tag of the image. If it is empty, the chart's `appVersion` is used.
  tag: ""
  # The pull policy of Holdfast's image and of the CSI sidecars.
  pullPolicy: IfNotPresent
# The Secrets with which images are pulled, as `[{name: SECRET}]`. They must be in Holdfast's namespace.
imagePullSecrets: []

# Kubelet's root directory, which must be the same on all nodes. `holdfast preflight` finds it.
kubeletDirectory: /var/lib/kubelet
# Holdfast's state directory on the nodes, which holds the Raft log, sockets and pool files.
# To change it later, uninstall Holdfast, move the directory on each node, and install again.
directory: /var/lib/holdfast

# A node stores its replicas in up to 16 pools. A node without a pool stores no replicas, but its pods can still use volumes. It can also
# still vote in Raft, the protocol by which the nodes agree on the cluster's state. Each pool has one of these forms:
#
# - `{device: /dev/disk/by-id/...}` is a blank disk or partition.
# - `{file: pool, size: 20Gi}` is a file in `directory`. The file is fully allocated unless you add `sparse: true`.
# - `{loop: pool, size: 20Gi}` is a loop device with direct I/O over such a file.
#
# A pool may have a `priorityIo` of `high`, `medium` or `low`, which a StorageClass can prefer. A pool may also have a `mode` of
# `active`, `cordoned` or `draining`.
#
# `size` is at least `64Mi`, and a larger `size` expands the pool. If you take a pool off its list, Holdfast drains the pool and then
# releases it. See docs/tasks/install/pools.md.
pools:
  # The pools of every node that `pools.nodes` does not name.
  default:
  - {file: pool, size: 20Gi}
  # Gives individual nodes their own pools. Each key is the name of a node, as in `{db-1: [{device: /dev/nvme1n1}], witness: []}`.
  nodes: {}
# The failure domain of each node by node name, such as `{db-1: rack-1}`. The replicas of a volume are spread over the zones.
zones: {}

# The subnet that carries replication, such as `10.20.0.0/24` or `fd00:20::/64`. Every node needs an address in this subnet, even a node
# without a pool. If the value is empty, replication uses the nodes' Kubernetes addresses.
#
# Raft and the control API always use the Kubernetes addresses. So a node that loses only the storage network is not considered down.
storageNetwork: ""

# How many nodes must register before a new cluster starts. `auto` means 3, or 1 if Kubernetes has fewer than three nodes.
initialVoters: auto

# Which of Holdfast's StorageClasses is the cluster's default. With `auto`, the controllers choose:
#
# - `none` if the cluster already has another default class;
# - `holdfast-single` if the cluster has only one node;
# - `holdfast-replicated` otherwise.
defaultClass: auto

# Hands pods with `schedulerName: stork` to the default scheduler. Use this only in a cluster without STORK.
# See docs/tasks/switch/from-portworx.md.
replaceStork: false

snapshots:
  # Adds the csi-snapshotter sidecar, its RBAC rules, and the VolumeSnapshotClass `holdfast`.
  #
  # First install the CRDs (`client/config/crd`) and the snapshot controller (`deploy/kubernetes/snapshot-controller`) of
  # [external-snapshotter](https://github.com/kubernetes-csi/external-snapshotter), v8 or newer. All CSI drivers share them, so Holdfast
  # does not install them. The sidecar does not start without the CRDs. See docs/tasks/volumes/snapshot.md.
  enabled: false
  # Adds the VolumeGroupSnapshotClass `holdfast` and its RBAC rules. This requires `snapshots.enabled`, and a release of
  # external-snapshotter that serves `groupsnapshot.storage.k8s.io/v1`. See docs/tasks/volumes/group-snapshot.md.
  groups: false
  # Lets backup tools ask which blocks have changed between snapshots. Adds the csi-snapshot-metadata sidecar with its Service,
  # certificate and RBAC rules.
  #
  # This requires `snapshots.enabled`, and the CRD of `cbt.storage.k8s.io/v1beta1`. That CRD is in `client/config/crd` of
  # [external-snapshot-metadata](https://github.com/kubernetes-csi/external-snapshot-metadata), v1 or newer.
  metadata: false
  # The most snapshots that users can take of one volume through the chart's snapshot classes. 0 means no limit.
  perVolume: 0
backups:
  # Adds the CRDs of backup targets, schedules and restores, and lets the controllers start Jobs in Holdfast's namespace.
  # See docs/tasks/backups/schedule.md.
  enabled: true
virtualMachines:
  # Adds the StorageClass `holdfast-vm`, whose raw block volumes support live migration. See docs/tasks/volumes/virtual-machines.md.
  enabled: false
  # Configures KubeVirt's Containerized Data Importer (CDI) for the class `holdfast-vm`. The chart writes the access modes and volume
  # modes of the class into its StorageProfile. The profile also tells CDI to copy a disk by cloning its volume through CSI. This requires
  # `virtualMachines.enabled`, CDI, and `helm upgrade --take-ownership`.
  storageProfile: false
drainProtection:
  # Makes `kubectl drain` wait while the node has the last in-sync replica of a volume, or is needed for the quorum. Adds a small guard
  # pod to each node. See docs/tasks/operate/reboot-node.md.
  #
  # The API server must be able to reach port 7430 of the `holdfast-web` pods. Autoscalers do not remove a protected node.
  enabled: true
volumeAttributesClasses:
  # Adds VolumeAttributesClasses that change a volume's replica count or pool class. This requires Kubernetes 1.34 or newer.
  enabled: false
monitoring:
  # Adds a PodMonitor, alerts and a Grafana dashboard. This requires the Prometheus Operator. See docs/tasks/operate/monitoring.md.
  enabled: false
  # With `https`, a scraper needs the client certificate in the Secret `holdfast-metrics`. With `http`, any client that reaches the pods
  # can read the metrics, which reveal the name of every volume and claim.
  scheme: https
  # The labels of the PodMonitor and the PrometheusRule. If you use kube-prometheus-stack, set the label `release` to the name of the Helm
  # release that installed the stack. Otherwise its Prometheus ignores both objects.
  labels: {release: kube-prometheus-stack}
web:
  # Publishes the web UI under this host name, through an Ingress whose certificate is the Secret `holdfast-web`.
  # See docs/tasks/operate/web-ui.md.
  host: ""
  # The IngressClass of the web UI's Ingress.
  ingressClassName: ""
  # Publishes the web UI through an HTTPRoute instead of an Ingress. List the Gateways of the route, such as
  # `[{name: internal, namespace: network, sectionName: https}]`.
  parentRefs: []
  # The annotations of the web UI's Ingress or HTTPRoute.
  annotations: {}
admissionPolicies:
  # The ValidatingAdmissionPolicies that are not enforced, such as `[holdfast-guards]`. A policy in this list refuses no request. It only
  # adds an annotation to the audit log. See docs/reference/permissions.md.
  auditOnly: []
  # Further namespaces that may hold the Secret of an encrypted volume. Holdfast's namespace and the claim's namespace are always allowed.
  secretNamespaces: []
# Adds the SecurityContextConstraints that admit Holdfast's pods on OpenShift.
securityContextConstraints: false
networkPolicies:
  # Closes all ports of Holdfast's pods, except the four ports in `networkPolicies.from`. This has no effect unless the network plugin
  # enforces NetworkPolicies. The `holdfast-node` pods use the host's network, so NetworkPolicies do not apply to them.
  enabled: true
  # Each list below says which clients may connect to one port. Write it like the `from` list of an ingress rule in a NetworkPolicy, such
  # as `[{ipBlock: {cidr: 10.0.0.0/24}}]`. An empty list allows any client.
  from:
    # Who may connect to the webhooks. The API servers must be allowed.
    placement: []
    # Who may connect to the metrics.
    metrics: []
    # Who may connect to the web UI.
    web: []
    # Who may connect to the service for changed blocks (`snapshots.metadata`).
    metadata: []

# How the kernel reaches a volume. A change applies to each volume when the volume is next attached.
#
# `auto` never selects `ublk`. With `ublk`, volumes appear as `/dev/ublkbN`, and I/O takes fewer CPU instructions. Every node then needs
# the module `ublk_drv`, and Linux 6.12 or newer except for 6.17. Before Linux 6.16, an expanded `ublk` volume gets its new size only
# when its pod is recreated. For the other limitations of `ublk`, see
# docs/internals/decisions/front-ends.md#ublk-is-used-only-on-request.
frontend: auto

# Holdfast moves replicas by itself, one at a time. See docs/tasks/operate/rebalance.md.
rebalancing:
  # Moves replicas out of pools that are nearly full, and to new nodes and disks.
  pools: true
  # If a pod's node has no replica of the pod's volume, Holdfast moves a replica to that node.
  locality: true
  # How long Holdfast waits before it moves replicas to a new node, to a new disk, or to the node of a pod.
  afterSeconds: 300

# You can roll an upgrade back until it is finalized. See docs/tasks/install/upgrade.md.
upgrade:
  # Starts a node's new pod before the old pod stops, which shortens the pause of I/O. The node needs enough free CPU and memory for the
  # resource requests of both pods.
  overlap: true
  # Finalizes an upgrade automatically. With `false`, the upgrade waits for `holdfast cluster finalize`.
  finalize: true
  # How long all nodes must have been healthy on the new release before the upgrade is finalized automatically.
  afterSeconds: 600

# These timeouts decide when an outage counts as a failure. `link` must be less than `node`. The sum of `node`, `disk` and `reconnect`
# must be less than `io`. See docs/reference/timeouts.md.
timeoutSeconds:
  # How long a replica may be silent before it counts as unreachable.
  link: 2
  # How long a node may be silent before it counts as down and its pods are moved.
  # `holdfast cluster failure-timeout` overrides this value without a restart.
  node: 3
  # How long the disk of a replica may stall before the volume continues without that replica.
  disk: 6
  # Extra time for nodes and replicas to return after the cluster had no quorum.
  reconnect: 10
  # How long I/O may wait for replicas or free space before the volume fails. `io_timeout_seconds` in a StorageClass overrides this value.
  io: 300

replicator:
  # The memory for the I/O buffers of each pool, in MiB. One volume can use up to a quarter of this memory at a time. If you raise this
  # value, raise the memory request in `resources.replicator` too.
  bufferMiB: 96
  # Further flags of the replicator, such as `[--scrub-days=14]`. See docs/reference/replicator.md.
  extraArgs: []

# The log level: `error`, `warn`, `info`, `debug` or `trace`.
log: info

# The nodes that run Holdfast. Pods on other nodes cannot use Holdfast's volumes.
nodeSelector: {kubernetes.io/os: linux}
# Labels that are added to all of Holdfast's pods.
podLabels: {}
# Annotations that are added to all of Holdfast's pods.
podAnnotations: {}

# These values apply to the pods of the DaemonSets `holdfast-node` and `holdfast-devices`.
node:
  # The PriorityClass of the pods.
  priorityClassName: system-node-critical
  # The tolerations of the pods. The default tolerates every taint, because storage must keep running on a tainted node.
  # Holdfast's own taint is always tolerated.
  tolerations: [{operator: Exists}]
  # Enables io_uring on nodes that forbid it, as RHEL does. Where the sysctl `kernel.io_uring_disabled` is 2, Holdfast changes it to 1.
  # Only privileged processes may then use io_uring.
  enableIoUring: false

# These values apply to the pods of the Deployments `holdfast-controller`, `holdfast-web` and `holdfast-ca`.
# The `holdfast-controller` pods provision volumes and run failover. They are spread over the nodes.
controller:
  # The number of `holdfast-controller` pods, and of `holdfast-web` pods. `holdfast-ca` always has two pods.
  replicas: 3
  # The PriorityClass of the pods. If the value is empty, the chart creates and uses the class `holdfast-controller`.
  priorityClassName: ""
  # A node selector that the pods must satisfy in addition to the top-level `nodeSelector`.
  nodeSelector: {}
  # The affinity of the `holdfast-controller` pods. The pods of `holdfast-web` and `holdfast-ca` get only the `nodeAffinity`.
  affinity: {}
  # The tolerations of the pods. Your list replaces the default, which tolerates the usual taints of control-plane nodes.
  tolerations:
  - {key: node-role.kubernetes.io/control-plane, operator: Exists}
  - {key: node-role.kubernetes.io/master, operator: Exists}
  - {key: CriticalAddonsOnly, operator: Exists}

ca:
  # The nodes for the two `holdfast-ca` pods. If you set this selector, it replaces the other node selectors for these pods.
  # The root user of these nodes can obtain the CA's key, so choose nodes without tenants' pods. The CA needs no replicator on its node.
  nodeSelector: {}

# The `requests` and `limits` of each container. If you set no `limits.memory`, the chart sets a memory limit far above the container's
# needs. For the replicator and csi-node, the chart derives that limit from `pools`. Only the mover, which runs backups and restores, gets
# no such limit.
resources:
  # The resources of the replicator, and of the init container that reads the pools.
  #
  # Set no CPU limit, because a node whose replicator gets no CPU time for 3 s is considered down. On busy nodes, request the CPU time
  # that the replicator really uses. Allow 60 MB of memory for each TiB that is allocated in the node's pools.
  replicator: {requests: {cpu: 500m, memory: 256Mi}}
  # The resources of the CSI node plugin. It needs up to 60 MB more for each shared volume that its node serves. Any node that uses a
  # shared volume may become the server of that volume.
  csiNode: {requests: {cpu: 10m, memory: 32Mi}}
  # The resources of the fd store, which keeps block devices open while the replicator restarts.
  fdStore: {requests: {cpu: 1m, memory: 8Mi}}
  # The resources of the container that renews a node's certificate, and of the node's guard pod.
  nodeSidecars: {requests: {cpu: 1m, memory: 16Mi}}
  # The resources of the controller that runs failover and backup schedules.
  controller: {requests: {cpu: 10m, memory: 32Mi}}
  # The resources of the webhooks, the web UI and the metrics. The memory limit keeps a flood of requests from harming the node. With a
  # smaller CPU request, the webhooks miss their timeouts on a busy node.
  web: {requests: {cpu: 100m, memory: 32Mi}, limits: {memory: 512Mi}}
  # The resources of the certificate authority (CA).
  ca: {requests: {cpu: 5m, memory: 16Mi}}
  # The resources of csi-controller, and of each CSI sidecar.
  controllerSidecars: {requests: {cpu: 10m, memory: 32Mi}}
  # The resources of the Jobs that run backups and restores.
  mover: {requests: {cpu: 100m, memory: 256Mi}}

sidecars:
  # The image of csi-provisioner, which asks Holdfast to create and delete volumes.
  provisioner: {repository: registry.k8s.io/sig-storage/csi-provisioner, tag: v6.4.1}
  # The image of csi-snapshotter, which runs only with `snapshots.enabled`.
  snapshotter: {repository: registry.k8s.io/sig-storage/csi-snapshotter, tag: v8.7.1}
  # The image of csi-snapshot-metadata, which runs only with `snapshots.metadata`.
  snapshotMetadata: {repository: registry.k8s.io/sig-storage/csi-snapshot-metadata, tag: v1.1.0}
  # The image of csi-resizer, which asks Holdfast to expand and modify volumes.
  resizer: {repository: registry.k8s.io/sig-storage/csi-resizer, tag: v2.3.1}

# Adds the Namespace object, with the label that admits privileged pods. Use this only with `helm template`, because `helm install` needs
# its namespace beforehand.
createNamespace: false
