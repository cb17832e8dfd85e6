apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: holdfast-encrypted}
provisioner: csi.holdfast.dev
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
parameters:
  encrypted: "true"
  csi.storage.k8s.io/node-stage-secret-name: volume-key
  csi.storage.k8s.io/node-stage-secret-namespace: ${pvc.namespace}
  csi.storage.k8s.io/node-publish-secret-name: volume-key
  csi.storage.k8s.io/node-publish-secret-namespace: ${pvc.namespace}
