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
  # The defaults are spelled out here and below, because Argo CD would report them as a difference.
  parentRefs:
  {{- range .parentRefs }}
  - {{ merge (deepCopy .) (dict "group" "gateway.networking.k8s.io" "kind" "Gateway") | toJson }}
  {{- end }}
  hostnames: [{{ quote .host }}]
  rules:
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
