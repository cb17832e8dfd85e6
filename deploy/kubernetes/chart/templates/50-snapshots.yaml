{{- if .Values.snapshots.enabled }}
# The CRDs and the snapshot controller are installed separately.
# The permissions are those that the documentation of csi-snapshotter and
# csi-provisioner lists for drivers without secrets and group snapshots.
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: holdfast
  labels: { {{- include "holdfast.labels" . }}}
  annotations: {snapshot.storage.kubernetes.io/is-default-class: "true"}
driver: csi.holdfast.dev
deletionPolicy: Delete
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-snapshotter
  labels: { {{- include "holdfast.labels" . }}}
rules:
- {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots], verbs: [get, list, watch, update]}
- {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotclasses], verbs: [get, list, watch]}
- {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents], verbs: [get, list, watch, update, patch]}
- {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents/status], verbs: [update, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-snapshotter
  labels: { {{- include "holdfast.labels" . }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: holdfast-snapshotter}
subjects:
- {kind: ServiceAccount, name: holdfast-controller, namespace: {{ .Release.Namespace }}}
{{- end }}
