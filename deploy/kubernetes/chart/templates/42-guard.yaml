{{- if .Values.drainProtection.enabled }}
# The controllers keep a pod from this template on each node. A drain has to evict it, and waits until the webhook allows that.
apiVersion: v1
kind: PodTemplate
metadata:
  name: holdfast-guard
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
template:
  metadata:
    labels: {{ include "holdfast.podLabels" (list . "guard") }}
    annotations: {{ toJson .Values.podAnnotations }}
  spec:
    {{- include "holdfast.nodePod" . | nindent 4 }}
    # The guard of a node that is down must not delay its drain.
    terminationGracePeriodSeconds: 0
    automountServiceAccountToken: false
    securityContext: {runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532, seccompProfile: {type: RuntimeDefault}}
    containers:
    - name: guard
      image: {{ include "holdfast.image" . }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      command: [/usr/bin/holdfast-controller, guard, $(HOLDFAST_PLACEMENT_SERVICE_HOST)]
      securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
      resources: {{ include "holdfast.resources" (list .Values.resources.nodeSidecars 1) }}
      # The port closes when no holdfast-web pod has been reachable for 30 s. An unready guard can be evicted.
      readinessProbe: {tcpSocket: {port: 7431}, periodSeconds: 3, timeoutSeconds: 3}
---
# The controllers record here which nodes have been drained.
apiVersion: v1
kind: ConfigMap
metadata:
  name: holdfast-guard
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
---
# RBAC cannot restrict `create`, so admission policies do.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-guard
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
rules:
- {apiGroups: [""], resources: [podtemplates], resourceNames: [holdfast-guard], verbs: [get]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-guard], verbs: [get, patch]}
- {apiGroups: [""], resources: [pods], verbs: [create]}
- {apiGroups: [policy], resources: [poddisruptionbudgets], verbs: [list, create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-guard
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: holdfast-guard}
subjects:
- {kind: ServiceAccount, name: holdfast-controller, namespace: {{ .Release.Namespace }}}
---
# The drain webhook records a drain, and deletes the guard. An admission policy refuses it any other pod.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-drain
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
rules:
- {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-guard], verbs: [get, patch]}
- {apiGroups: [""], resources: [pods], verbs: [get, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-drain
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: holdfast-drain}
subjects:
- {kind: ServiceAccount, name: holdfast-web, namespace: {{ .Release.Namespace }}}
---
{{- include "holdfast.policy" (list . "holdfast-budgets" "controller") }}
  matchConstraints:
    resourceRules: [{apiGroups: [policy], apiVersions: [v1], resources: [poddisruptionbudgets], operations: [CREATE]}]
  validations:
  - message: a budget may select only a guard
    expression: object.spec.?selector.matchLabels["holdfast.dev/guard"].hasValue()
{{- end }}
