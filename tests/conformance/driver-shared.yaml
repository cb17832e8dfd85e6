# The claims for `scripts/conformance shared`. It has no TopologyKeys, with which the suite would find no two nodes to share a volume.
# docs/internals/conformance.md says why it leaves out `block`.
StorageClass: {FromExistingClassName: conformance}
SnapshotClass: {FromName: true}
DriverInfo:
  Name: csi.holdfast.dev
  SupportedSizeRange: {Min: 512Mi, Max: 16Ti}
  SupportedFsType: {ext4: {}, xfs: {}}
  Capabilities:
    RWX: true
    capReadOnlyMany: true
    persistence: true
    pvcDataSource: true
    snapshotDataSource: true
