{{- with .Values.web }}
{{- if and .host .parentRefs }}
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  name: holdfast-web
  namespace: {{ $.Release.Namespace }}
  labels: { {{- include "holdfast.labels" $ }}}
  annotations: {{ toJson .annotations }}
spec:
  parentRefs: {{ toJson .parentRefs }}
  hostnames: [{{ quote .host }}]
  rules:
  # These are the defaults, which Argo CD would report as a difference.
  - matches: [{path: {type: PathPrefix, value: /}}]
    backendRefs: [{group: "", kind: Service, name: holdfast-web, port: 80, weight: 1}]
{{- else if .host }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: holdfast-web
  namespace: {{ $.Release.Namespace }}
  labels: { {{- include "holdfast.labels" $ }}}
  annotations: {{ toJson .annotations }}
spec:
  {{- with .ingressClassName }}
  ingressClassName: {{ quote . }}
  {{- end }}
  tls: [{hosts: [{{ quote .host }}], secretName: holdfast-web}]
  rules:
  - host: {{ quote .host }}
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: holdfast-web, port: {name: http}}}}]}
{{- end }}
{{- end }}
