{{/* Object names do not include the release's name: a CSI driver can be installed only once in a cluster.
No object may depend on the cluster or on chance, because Argo CD and `helm template` must render the same as `helm install`. */}}

{{/* The labels of every object, as the entries of a flow mapping. */}}
{{- define "holdfast.labels" -}}
app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: {{ quote .Release.Name }}, app.kubernetes.io/version: {{ quote .Chart.AppVersion }}
{{- end }}

{{- define "holdfast.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/* The labels of a pod. Takes (list ROOT COMPONENT). */}}
{{- define "holdfast.podLabels" -}}
{{ merge (dict "app.kubernetes.io/name" "holdfast" "app.kubernetes.io/component" (last .)) (default dict (first .).Values.podLabels) | toJson }}
{{- end }}

{{/* The fields that the pods of both DaemonSets share. A fenced node needs its daemons in order to recover. */}}
{{- define "holdfast.nodePod" -}}
priorityClassName: {{ quote .Values.node.priorityClassName }}
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ append (default list .Values.node.tolerations) (dict "key" "holdfast.dev/fenced" "operator" "Exists") | toJson }}
{{- end }}

{{/* What holdfast-join reads. */}}
{{- define "holdfast.pools" -}}
{{ dict "default" (default list .Values.pools.default) "nodes" (default dict .Values.pools.nodes) "zones" (default dict .Values.zones) | toJson }}
{{- end }}

{{/* A quantity, in GiB. */}}
{{- define "holdfast.gibibytes" -}}
{{- $number := regexFind "^[+]?[0-9.]+([eE][-+]?[0-9]+)?" (toString .) }}
{{- $units := dict "" 1 "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 "Pi" 1125899906842624 }}
{{- divf (mulf $number (get $units (toString . | trimPrefix $number | trimSuffix "B"))) 1073741824 }}
{{- end }}

{{/* The memory limit of a replicator, in GiB: four times what its buffers and the full pools of the largest node need, and 4 GiB for
pools that the chart does not know. A device counts as 64 TiB, because its size is unknown too. */}}
{{- define "holdfast.replicatorLimit" -}}
{{- $most := 0.0 }}
{{- range append (values (default dict .Values.pools.nodes)) .Values.pools.default }}
  {{- $megabytes := 0.0 }}
  {{- range . }}
    {{- $tebibytes := divf (include "holdfast.gibibytes" (.size | default "64Ti")) 1024 }}
    {{- $megabytes = addf $megabytes 40 (mulf $tebibytes 60) }}
  {{- end }}
  {{- $most = maxf $most $megabytes }}
{{- end }}
{{- divf (addf $most .Values.replicator.bufferMiB) 256 | ceil | add 4 }}
{{- end }}

{{/* The resources of a container, with a memory limit unless they have one. Talos kills a pod under memory pressure if one of its
containers has none. Takes (list RESOURCES GIBIBYTES); a large request raises the limit. */}}
{{- define "holdfast.resources" -}}
{{- $given := first . | default dict | deepCopy }}
{{- if not (dig "limits" "memory" "" $given) }}
  {{- /* Without a request, Kubernetes would reserve the whole limit. */}}
  {{- $request := dig "requests" "memory" "0" $given }}
  {{- $limit := include "holdfast.gibibytes" $request | floor | add (last .) }}
  {{- $given = merge $given (dict "requests" (dict "memory" $request) "limits" (dict "memory" (printf "%dGi" $limit))) }}
{{- end }}
{{- $request := dig "requests" "memory" "0" $given }}
{{- if gt (include "holdfast.gibibytes" $request | float64) (include "holdfast.gibibytes" $given.limits.memory | float64) }}
  {{- fail (printf "resources: the memory request %v is above its limit %v; raise limits.memory" $request $given.limits.memory) }}
{{- end }}
{{- toJson $given }}
{{- end }}

{{/* The annotations of an object that Helm, Argo CD and Flux must leave to `holdfast uninstall`. */}}
{{- define "holdfast.keep" -}}
{helm.sh/resource-policy: keep, argocd.argoproj.io/sync-options: "Prune=false,Delete=false", kustomize.toolkit.fluxcd.io/prune: disabled}
{{- end }}

{{/* Refuses the invalid values that the schema cannot express. */}}
{{- define "holdfast.validate" -}}
{{- $directory := clean .Values.directory }}
{{- $pools := default list .Values.pools.default }}
{{- range .Values.pools.nodes }}{{ $pools = concat $pools . }}{{ end }}
{{- if not $pools }}
  {{- fail "pools: no node has a pool; set pools.default, or name a node in pools.nodes" }}
{{- end }}
{{- range append (values (default dict .Values.pools.nodes)) .Values.pools.default }}
  {{- $paths := list }}
  {{- range . }}
    {{- $path := .device | default .file | default .loop }}
    {{- $path = isAbs $path | ternary $path (print $directory "/" $path) | clean }}
    {{- if has $path $paths }}{{ fail (printf "pools: %s is named twice for one node" $path) }}{{ end }}
    {{- $paths = append $paths $path }}
  {{- end }}
{{- end }}
{{- range $pools }}
  {{- if and .size (lt (include "holdfast.gibibytes" .size | float64) 0.0625) }}
    {{- fail (printf "pools: size %s is not accepted; accepted: 64Mi or more" .size) }}
  {{- end }}
  {{- with .file | default .loop }}
    {{- if not (isAbs . | ternary . (print $directory "/" .) | clean | hasPrefix (print $directory "/")) }}
      {{- fail (printf "pools: %s is outside directory (%s), where Holdfast's containers cannot see it; change one of them" . $directory) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- with .Values.storageNetwork }}
  {{- if or (not (regexMatch "^(([0-9]+[.]){3}[0-9]+|[0-9A-Fa-f]*:[0-9A-Fa-f:]+)/[0-9]+$" .)) (gt (base . | atoi) (contains ":" . | ternary 128 32)) }}
    {{- fail (printf "storageNetwork: %s is not accepted; accepted: a network such as 10.20.0.0/24 or fd00:20::/64" .) }}
  {{- end }}
{{- end }}
{{- with .Values.timeoutSeconds }}
  {{- if or (ge (int .link) (int .node)) (ge (add .node .disk .reconnect) (int .io)) }}
    {{- fail (printf "timeoutSeconds: %s is not accepted; accepted: link < node, and node + disk + reconnect < io" (toJson .)) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* A Deployment up to its pod's volumes and containers, and its PodDisruptionBudget. The CA has none, because it may be down for days.
Takes (list ROOT COMPONENT REPLICAS). */}}
{{- define "holdfast.deployment" -}}
{{- $component := index . 1 }}
{{- $replicas := index . 2 }}
{{- with first . }}
{{- $affinity := default dict .Values.controller.affinity }}
{{- $tolerations := default list .Values.controller.tolerations }}
{{- if ne $component "controller" }}
  {{- /* An anti-affinity between the controllers would keep these pods off all their nodes. */}}
  {{- $affinity = pick $affinity "nodeAffinity" }}
{{- end }}
{{- if eq $component "ca" }}
  {{- if .Values.ca.nodeSelector }}{{ $affinity = dict }}{{ end }}
  {{- /* After a reboot the controllers need the CA. So it leaves a dead node early, and their taint neither holds it up nor steers it. */}}
  {{- $tolerations = append $tolerations (dict "key" "holdfast.dev/fenced" "operator" "Exists") }}
  {{- range list "node.kubernetes.io/not-ready" "node.kubernetes.io/unreachable" }}
    {{- $tolerations = append $tolerations (dict "key" . "operator" "Exists" "effect" "NoExecute" "tolerationSeconds" 20) }}
  {{- end }}
{{- else }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: holdfast-{{ $component }}
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
spec:
  # Allows draining one node while another is down.
  maxUnavailable: "50%"
  # Pods that do not work must not block a drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector: {matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: {{ $component }}}}
---
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: holdfast-{{ $component }}
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}, app.kubernetes.io/component: {{ $component }}}
spec:
  replicas: {{ $replicas }}
  selector: {matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: {{ $component }}}}
  strategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 1, maxSurge: 0}}
  template:
    metadata:
      labels: {{ include "holdfast.podLabels" (list . $component) }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      serviceAccountName: holdfast-{{ $component }}
      priorityClassName: {{ .Values.controller.priorityClassName | default "holdfast-controller" }}
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      {{- if and (eq $component "ca") .Values.ca.nodeSelector }}
      nodeSelector: {{ toJson .Values.ca.nodeSelector }}
      {{- else }}
      # A controller needs a replicator on its own node.
      nodeSelector: {{ merge dict (default dict .Values.nodeSelector) (default dict .Values.controller.nodeSelector) | toJson }}
      {{- end }}
      affinity: {{ toJson $affinity }}
      securityContext: {runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532, fsGroup: 65532, seccompProfile: {type: RuntimeDefault}}
      # One of them must survive the failure of a node, so a pod stays pending until it has a node of its own. Otherwise, on a new cluster, all of them would start on the first node that is ready.
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: DoNotSchedule
        matchLabelKeys: [pod-template-hash]
        labelSelector: {matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: {{ $component }}}}
      tolerations: {{ toJson $tolerations }}
{{- end }}
{{- end }}

{{/* The fields of a container that runs Holdfast's image without access to the host. */}}
{{- define "holdfast.container" -}}
image: {{ include "holdfast.image" . }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
{{- end }}

{{/* A ValidatingAdmissionPolicy up to its matchConstraints, and its binding. It matches only the service accounts of the given
components. Takes (list ROOT NAME COMPONENT...). */}}
{{- define "holdfast.policy" -}}
{{- $root := first . }}
{{- $name := index . 1 }}
{{- $users := list }}
{{- range slice . 2 }}
  {{- $users = append $users (printf "system:serviceaccount:%s:holdfast-%s" $root.Release.Namespace .) }}
{{- end }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}
  labels: { {{- include "holdfast.labels" $root }}}
spec:
  policyName: {{ $name }}
  validationActions: {{ has $name $root.Values.admissionPolicies.auditOnly | ternary "[Audit]" "[Deny]" }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
  labels: { {{- include "holdfast.labels" $root }}}
spec:
  failurePolicy: Fail
  matchConditions:
  - name: is-holdfast
    expression: request.userInfo.username in {{ toJson $users }}
{{- end }}

{{/* A CEL expression: whether an update leaves these fields as they were. Takes a list of paths, such as metadata.labels. */}}
{{- define "holdfast.unchanged" -}}
{{- range $index, $path := . }}
{{- if $index }} && {{ end }}object.?{{ $path }} == oldObject.?{{ $path }}
{{- end }}
{{- end }}

{{/* Matches the names of the Secrets that hold Holdfast's own keys, its service accounts' legacy tokens, and Helm's releases. */}}
{{- define "holdfast.ownSecrets" -}}
^holdfast-(ca|controller|metrics|node|snapshot-metadata|web)($|-tls$|-token|-dockercfg)|^sh[.]helm[.]
{{- end }}
