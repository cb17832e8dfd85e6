{{- if .Values.monitoring.enabled }}
# For the Prometheus Operator: scrape configuration, alerts and a dashboard
# (docs/tasks/operate/monitoring.md).
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: holdfast
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}{{ range $key, $value := .Values.monitoring.labels }}, {{ quote $key }}: {{ quote $value }}{{ end }}}
spec:
  # Scrapes all holdfast-web pods, because any one of them may be on a node that is down.
  selector: {matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: web}}
  podMetricsEndpoints:
  - port: metrics
    # Keeps the claim's `namespace` label instead of replacing it with the pod's.
    honorLabels: true
    scheme: {{ .Values.monitoring.scheme }}
    # The CA creates and renews this Secret.
    tlsConfig:
      serverName: metrics.holdfast.internal
      ca: {secret: {name: holdfast-metrics, key: ca.crt}}
      cert: {secret: {name: holdfast-metrics, key: tls.crt}}
      keySecret: {name: holdfast-metrics, key: tls.key}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: holdfast
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}{{ range $key, $value := .Values.monitoring.labels }}, {{ quote $key }}: {{ quote $value }}{{ end }}}
spec:
  {{ .Files.Get "files/alerts.yaml" | indent 2 | trim }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: holdfast-dashboard
  namespace: {{ .Release.Namespace }}
  # The sidecar of Grafana's chart finds it by this label.
  labels: { {{- include "holdfast.labels" . }}, grafana_dashboard: "1"}
data:
  holdfast.json: |
    {{ .Files.Get "files/dashboard.json" | indent 4 | trim }}
{{- end }}
