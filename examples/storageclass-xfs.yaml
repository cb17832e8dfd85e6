apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: holdfast-xfs}
provisioner: csi.holdfast.dev
parameters: {csi.storage.k8s.io/fstype: xfs}
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
