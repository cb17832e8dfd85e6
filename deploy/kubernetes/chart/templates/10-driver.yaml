apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.holdfast.dev
  labels: {app.kubernetes.io/name: holdfast}
spec:
  # No VolumeAttachment objects are needed: Holdfast itself decides which node may write, and NodeStageVolume waits until a down node is fenced. A failover therefore does not wait for Kubernetes' 6-minute detach timeout.
  attachRequired: false
  podInfoOnMount: true
  storageCapacity: true
  # Apply fsGroup also to ReadWriteOncePod volumes and to volumes without an explicit fsType (which get ext4, or the filesystem of their source).
  fsGroupPolicy: File
  seLinuxMount: true
  volumeLifecycleModes: [Persistent]
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: holdfast-replicated
  labels: {app.kubernetes.io/name: holdfast}
  annotations: {storageclass.kubernetes.io/is-default-class: "{{ .Values.defaultClass }}"}
provisioner: csi.holdfast.dev
parameters:
  repl: "2"
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
reclaimPolicy: Delete
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: holdfast-single
  labels: {app.kubernetes.io/name: holdfast}
provisioner: csi.holdfast.dev
parameters:
  repl: "1"
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
reclaimPolicy: Delete
---
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: holdfast-controller
  labels: {app.kubernetes.io/name: holdfast}
value: 1000000000
description: Schedules Holdfast's controllers before the workloads that use its volumes.
