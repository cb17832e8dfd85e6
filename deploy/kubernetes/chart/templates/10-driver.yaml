{{- include "holdfast.validate" . }}
{{- if .Values.createNamespace }}
apiVersion: v1
kind: Namespace
metadata:
  name: {{ .Release.Namespace }}
  # Storage needs devices and mounts; see the comments at each securityContext.
  labels: { {{- include "holdfast.labels" . }}, pod-security.kubernetes.io/enforce: privileged}
  # It has the keys of the backups.
  annotations: {{ include "holdfast.keep" . }}
---
{{- end }}
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.holdfast.dev
  labels: { {{- include "holdfast.labels" . }}}
spec:
  # No VolumeAttachment objects are needed: Holdfast itself decides which node may write, and NodeStageVolume waits until a down node is fenced. A failover therefore does not wait for Kubernetes' 6-minute detach timeout.
  attachRequired: false
  podInfoOnMount: true
  storageCapacity: true
  # Apply fsGroup also to ReadWriteOncePod and shared volumes, and to volumes without an explicit fsType (which get ext4, or the filesystem of their source).
  fsGroupPolicy: File
  seLinuxMount: true
  volumeLifecycleModes: [Persistent]
---
# The controllers mark the default class.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: holdfast-replicated
  labels: { {{- include "holdfast.labels" . }}}
provisioner: csi.holdfast.dev
parameters:
  repl: "2"
mountOptions: [nodev, nosuid]
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
reclaimPolicy: Delete
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: holdfast-single
  labels: { {{- include "holdfast.labels" . }}}
provisioner: csi.holdfast.dev
parameters:
  repl: "1"
mountOptions: [nodev, nosuid]
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
reclaimPolicy: Delete
{{- if not .Values.controller.priorityClassName }}
---
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: holdfast-controller
  labels: { {{- include "holdfast.labels" . }}}
value: 1000000000
description: Schedules Holdfast's controllers before the workloads that use its volumes.
{{- end }}
