{{- if .Capabilities.APIVersions.Has "monitoring.coreos.com/v1" }}
# Where the cluster has the Prometheus Operator: what to scrape, alerts, and a dashboard (docs/metrics.md).
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: holdfast
  namespace: {{ .Release.Namespace }}
  labels: {app.kubernetes.io/name: holdfast, release: "{{ .Values.monitoring.release }}"}
spec:
  # All of them: one may be on the node that is lost.
  selector: {matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: controller}}
  podMetricsEndpoints:
  - port: metrics
    # `namespace` is that of the claim, not of the controller.
    honorLabels: true
    scheme: {{ .Values.monitoring.scheme }}
    # The controllers make and renew this Secret.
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
  labels: {app.kubernetes.io/name: holdfast, release: "{{ .Values.monitoring.release }}"}
spec:
  {{ .Files.Get "files/alerts.yaml" | indent 2 | trim }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: holdfast-dashboard
  namespace: {{ .Release.Namespace }}
  # The sidecar of Grafana's chart finds it by this label.
  labels: {app.kubernetes.io/name: holdfast, grafana_dashboard: "1"}
data:
  holdfast.json: |
    {{ .Files.Get "files/dashboard.json" | indent 4 | trim }}
{{- end }}
