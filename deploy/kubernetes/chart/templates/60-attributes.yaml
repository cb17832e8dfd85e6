{{- if .Values.volumeAttributesClasses.enabled }}
# To modify a volume while it is in use, set its claim's `spec.volumeAttributesClassName` to one of
# these.
apiVersion: storage.k8s.io/v1
kind: VolumeAttributesClass
metadata:
  name: holdfast-1-replica
  labels: { {{- include "holdfast.labels" . }}}
driverName: csi.holdfast.dev
parameters: {repl: "1"}
---
apiVersion: storage.k8s.io/v1
kind: VolumeAttributesClass
metadata:
  name: holdfast-2-replicas
  labels: { {{- include "holdfast.labels" . }}}
driverName: csi.holdfast.dev
parameters: {repl: "2"}
---
apiVersion: storage.k8s.io/v1
kind: VolumeAttributesClass
metadata:
  name: holdfast-3-replicas
  labels: { {{- include "holdfast.labels" . }}}
driverName: csi.holdfast.dev
parameters: {repl: "3"}
---
apiVersion: storage.k8s.io/v1
kind: VolumeAttributesClass
metadata:
  name: holdfast-high-io
  labels: { {{- include "holdfast.labels" . }}}
driverName: csi.holdfast.dev
parameters: {priority_io: high}
---
apiVersion: storage.k8s.io/v1
kind: VolumeAttributesClass
metadata:
  name: holdfast-any-io
  labels: { {{- include "holdfast.labels" . }}}
driverName: csi.holdfast.dev
parameters: {priority_io: any}
{{- end }}
