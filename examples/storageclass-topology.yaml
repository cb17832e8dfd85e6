apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: holdfast-topology}
provisioner: csi.holdfast.dev
allowVolumeExpansion: true
allowedTopologies:
- matchLabelExpressions:
  - {key: holdfast.dev/node, values: [node-a, node-b]}
