# What Holdfast claims to support, from which the suite selects its specs.
StorageClass: {FromExistingClassName: conformance}
SnapshotClass: {FromName: true}
VolumeAttributesClass: {FromExistingClassName: conformance}
DriverInfo:
  Name: csi.holdfast.dev
  SupportedSizeRange: {Min: 512Mi, Max: 16Ti}
  SupportedFsType: {ext4: {}, xfs: {}}
  SupportedMountOption: {noatime: {}}
  TopologyKeys: [holdfast.dev/node]
  # One node for each replica.
  NumAllowedTopologies: 2
  Capabilities:
    block: true
    capacity: true
    controllerExpansion: true
    exec: true
    fsGroup: true
    multipods: true
    nodeExpansion: true
    offlineExpansion: true
    onlineExpansion: true
    persistence: true
    pvcDataSource: true
    readWriteOncePod: true
    snapshotDataSource: true
    topology: true
