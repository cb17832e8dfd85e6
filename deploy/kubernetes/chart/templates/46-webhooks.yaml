# The admission webhook, which places new pods near their volumes.
apiVersion: v1
kind: Service
metadata:
  name: holdfast-placement
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
spec:
  selector: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: web}
  ports:
  - {name: webhook, port: 443, targetPort: placement}
  {{- if .Values.drainProtection.enabled }}
  # A guard is ready only while it reaches this port. A manifest without drain protection removes the port, so that the guards fail open.
  - {name: guard, port: 7430, targetPort: placement}
  {{- end }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: holdfast-placement
  labels: { {{- include "holdfast.labels" . }}}
webhooks:
- name: placement.holdfast.dev
  admissionReviewVersions: [v1]
  sideEffects: None
  # The webhook is optional: without an answer the pod is scheduled as usual.
  failurePolicy: Ignore
  timeoutSeconds: 1
  # Each holdfast-web pod adds its own certificate to caBundle.
  clientConfig:
    service: {name: holdfast-placement, namespace: {{ .Release.Namespace }}}
  rules:
  - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE], scope: Namespaced}
  # A webhook can change any field of a pod, so it does not see the namespaces whose pods control the cluster.
  namespaceSelector:
    matchExpressions: [{key: kubernetes.io/metadata.name, operator: NotIn, values: [kube-system, {{ quote .Release.Namespace }}]}]
  matchConditions:
  - name: has-a-claim
    expression: has(object.spec.volumes) && object.spec.volumes.exists(volume, has(volume.persistentVolumeClaim))
{{- if .Values.drainProtection.enabled }}
- name: drain.holdfast.dev
  admissionReviewVersions: [v1]
  sideEffects: NoneOnDryRun
  # Without an answer, the guard's PodDisruptionBudget refuses the eviction for as long as any holdfast-web pod runs.
  failurePolicy: Ignore
  timeoutSeconds: 8
  clientConfig:
    service: {name: holdfast-placement, namespace: {{ .Release.Namespace }}, path: /guard-eviction}
  namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: {{ quote .Release.Namespace }}}}
  rules:
  - {apiGroups: [""], apiVersions: [v1], resources: [pods/eviction], operations: [CREATE], scope: Namespaced}
  matchConditions:
  - name: is-a-guard
    expression: request.name.startsWith("holdfast-guard-")
- name: guard.holdfast.dev
  admissionReviewVersions: [v1]
  sideEffects: None
  # If the API server cannot reach the webhook, a guard could never be evicted. So none is created.
  failurePolicy: Fail
  timeoutSeconds: 2
  clientConfig:
    service: {name: holdfast-placement, namespace: {{ .Release.Namespace }}, path: /guard-creation}
  namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: {{ quote .Release.Namespace }}}}
  objectSelector: {matchLabels: {app.kubernetes.io/component: guard}}
  rules:
  - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE], scope: Namespaced}
{{- end }}
{{- if .Values.replaceStork }}
- name: stork.holdfast.dev
  admissionReviewVersions: [v1]
  sideEffects: None
  # A pod's scheduler cannot be changed later. A refused pod is created again, but one that slipped through would stay pending.
  failurePolicy: Fail
  timeoutSeconds: 2
  clientConfig:
    service: {name: holdfast-placement, namespace: {{ .Release.Namespace }}, path: /default-scheduler}
  rules:
  - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE], scope: Namespaced}
  namespaceSelector:
    matchExpressions: [{key: kubernetes.io/metadata.name, operator: NotIn, values: [kube-system, {{ quote .Release.Namespace }}]}]
  matchConditions:
  - name: names-stork
    expression: has(object.spec.schedulerName) && object.spec.schedulerName == "stork"
{{- end }}
