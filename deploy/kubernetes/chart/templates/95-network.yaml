{{- /* Helm renders the last template first, so holdfast.validate would be too late for this. */}}
{{- if not (and .Values.networkPolicies .Values.web) }}
  {{- fail "networkPolicies or web is missing: --reuse-values drops the defaults of a newer chart; use --reset-then-reuse-values" }}
{{- end }}
{{- if .Values.networkPolicies.enabled }}
# Closes all ports of Holdfast's pods except those below. A port's name matches only the pods that declare it, so the CA, the guards and
# the movers accept no connection but kubelet's probes. NetworkPolicies do not apply to holdfast-node, which uses the host's network.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: holdfast
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: holdfast}
    matchExpressions: [{key: app.kubernetes.io/component, operator: NotIn, values: [node]}]
  policyTypes: [Ingress]
  ingress:
  {{- range $port := list "placement" "metrics" "web" "metadata" }}
  - ports: [{port: {{ $port }}}{{ if eq $port "web" }}, {port: proxied}{{ end }}]
    {{- with get $.Values.networkPolicies.from $port }}
    from: {{ toJson . }}
    {{- end }}
  {{- end }}
  - ports: [{port: placement}]
    from: [{podSelector: {matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: guard}}}]
---
# The fd store is privileged, and needs no network.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: holdfast-devices
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
spec:
  podSelector: {matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: devices}}
  policyTypes: [Egress]
{{- end }}
