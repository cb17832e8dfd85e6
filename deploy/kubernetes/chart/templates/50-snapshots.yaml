{{- if .Values.snapshots.enabled }}
# The CRDs and the snapshot controller are installed separately.
# The permissions are those that the documentation of csi-snapshotter and
# csi-provisioner lists for drivers without secrets.
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: holdfast
  labels: { {{- include "holdfast.labels" . }}}
  annotations: {snapshot.storage.kubernetes.io/is-default-class: "true"}
driver: csi.holdfast.dev
deletionPolicy: Delete
{{- with .Values.snapshots.perVolume }}
parameters: {snapshots_per_volume: "{{ int . }}"}
{{- end }}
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
{{- if .Values.snapshots.groups }}
- {apiGroups: [groupsnapshot.storage.k8s.io], resources: [volumegroupsnapshotclasses], verbs: [get, list, watch]}
- {apiGroups: [groupsnapshot.storage.k8s.io], resources: [volumegroupsnapshotcontents], verbs: [get, list, watch, update, patch]}
- {apiGroups: [groupsnapshot.storage.k8s.io], resources: [volumegroupsnapshotcontents/status], verbs: [update, patch]}
{{- end }}
{{- if .Values.snapshots.metadata }}
# csi-snapshot-metadata checks that its caller may read VolumeSnapshots in the namespace.
- {apiGroups: [cbt.storage.k8s.io], resources: [snapshotmetadataservices], resourceNames: [csi.holdfast.dev], verbs: [get]}
- {apiGroups: [authentication.k8s.io], resources: [tokenreviews], verbs: [create]}
- {apiGroups: [authorization.k8s.io], resources: [subjectaccessreviews], verbs: [create]}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-snapshotter
  labels: { {{- include "holdfast.labels" . }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: holdfast-snapshotter}
subjects:
- {kind: ServiceAccount, name: holdfast-controller, namespace: {{ .Release.Namespace }}}
{{- if .Values.snapshots.groups }}
---
apiVersion: groupsnapshot.storage.k8s.io/v1
kind: VolumeGroupSnapshotClass
metadata:
  name: holdfast
  labels: { {{- include "holdfast.labels" . }}}
  annotations: {groupsnapshot.storage.kubernetes.io/is-default-class: "true"}
driver: csi.holdfast.dev
deletionPolicy: Delete
{{- with .Values.snapshots.perVolume }}
parameters: {snapshots_per_volume: "{{ int . }}"}
{{- end }}
{{- end }}
{{- if .Values.snapshots.metadata }}
---
# The CA creates its certificate, and the SnapshotMetadataService through which backup tools find it.
apiVersion: v1
kind: Service
metadata:
  name: holdfast-snapshot-metadata
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
spec:
  selector: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: controller}
  ports: [{port: 443, targetPort: metadata}]
{{- end }}
{{- else if or .Values.snapshots.groups .Values.snapshots.metadata }}
{{- fail "snapshots.groups and snapshots.metadata need snapshots.enabled=true" }}
{{- end }}
