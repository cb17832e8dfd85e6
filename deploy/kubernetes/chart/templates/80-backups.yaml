{{- if .Values.backups.enabled }}
{{- /* The definitions are generated from the types in resources. They are rendered here, because Helm does not install the
folder crds/ in an upgrade. */}}
{{- range .Files.Get "files/definitions.json" | mustFromJson }}
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: {{ .metadata.name }}
  labels: { {{- include "holdfast.labels" $ }}}
  annotations: {{ include "holdfast.keep" $ }}
spec:
  {{- toYaml .spec | nindent 2 }}
---
{{- end }}
# The controllers run the schedules. A restore goes through a temporary claim.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-backups
  labels: { {{- include "holdfast.labels" . }}}
rules:
- {apiGroups: [holdfast.dev], resources: [backuptargets], verbs: [get, list, watch]}
- {apiGroups: [holdfast.dev], resources: [backupschedules, snapshotschedules, backupsources], verbs: [list, watch]}
- {apiGroups: [holdfast.dev], resources: [backuptargets/status, backupschedules/status, snapshotschedules/status, backupsources/status], verbs: [patch]}
- {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [create, delete]}
- {apiGroups: [""], resources: [namespaces], verbs: [get]}
- {apiGroups: [holdfast.dev], resources: [backuprestores], verbs: [list, watch]}
- {apiGroups: [holdfast.dev], resources: [backuprestores/status], verbs: [patch]}
- {apiGroups: [holdfast.dev], resources: [backuplistings], verbs: [list, create, patch, delete]}
---
# Bind this role to operators who may also back up and restore in the web UI. They can then change the retention of schedules, and
# restore any claim into any namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-backup-operator
  labels: { {{- include "holdfast.labels" . }}}
rules:
- {apiGroups: [holdfast.dev], resources: [backupschedules], verbs: [patch]}
- {apiGroups: [holdfast.dev], resources: [backuprestores], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-backups
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
rules:
- {apiGroups: [batch], resources: [jobs], verbs: [list, create, delete]}
- {apiGroups: [""], resources: [podtemplates], resourceNames: [holdfast-mover], verbs: [get]}
# For a mover's certificate. The policy holdfast-secrets restricts the name and the type.
- {apiGroups: [""], resources: [secrets], verbs: [create]}
# A mover's result is in its log. Events say why its pod was refused.
- {apiGroups: [""], resources: [pods/log], verbs: [get]}
- {apiGroups: [""], resources: [events], verbs: [list]}
{{- range $kind := list "ClusterRole" "Role" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata:
  name: holdfast-backups
  {{- if eq $kind "Role" }}
  namespace: {{ $.Release.Namespace }}
  {{- end }}
  labels: { {{- include "holdfast.labels" $ }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ $kind }}, name: holdfast-backups}
subjects:
- {kind: ServiceAccount, name: holdfast-controller, namespace: {{ $.Release.Namespace }}}
{{- end }}
---
# The pod of each backup, restore and other work on a target. The controller sets its arguments and volumes.
apiVersion: v1
kind: PodTemplate
metadata:
  name: holdfast-mover
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
template:
  metadata:
    labels: {{ include "holdfast.podLabels" (list . "mover") }}
    annotations: {{ toJson .Values.podAnnotations }}
  spec:
    restartPolicy: Never
    # The mover may be killed at any point.
    terminationGracePeriodSeconds: 1
    automountServiceAccountToken: false
    enableServiceLinks: false
    imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
    nodeSelector: {{ toJson .Values.nodeSelector }}
    tolerations: {{ toJson .Values.controller.tolerations }}
    securityContext:
      runAsNonRoot: true
      runAsUser: 65532
      runAsGroup: 65532
      fsGroup: 65532
      fsGroupChangePolicy: OnRootMismatch
      seccompProfile: {type: RuntimeDefault}
    volumes: [{name: certificate}, {name: secret}]
    containers:
    - name: mover
      image: {{ include "holdfast.image" . }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      terminationMessagePolicy: FallbackToLogsOnError
      command: [/usr/bin/holdfast, --credentials=/certificate/credentials.pem, backup]
      env:
      - {name: HOLDFAST_BACKUP_KEY_FILE, value: /secret/key}
      # Keep its memory from growing with the node's cores.
      - {name: RAYON_NUM_THREADS, value: "2"}
      - {name: MALLOC_ARENA_MAX, value: "2"}
      securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
      resources: {{ toJson .Values.resources.mover }}
      volumeMounts: [{name: certificate, mountPath: /certificate, readOnly: true}, {name: secret, mountPath: /secret, readOnly: true}]
{{- end }}
