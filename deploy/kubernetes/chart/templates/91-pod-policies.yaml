{{- /* The pods that Holdfast's service accounts may delete and create. Holdfast's namespace allows privileged pods and has the CA's key,
so Pod Security protects nothing there. */}}

{{- /* The validations that guards and movers share. The policy defines the variables `pod` and `container`. */}}
{{- define "holdfast.unprivilegedPod" }}
  - message: the pod must have one container
    expression: size(variables.pod.spec.containers) == 1 && !has(variables.pod.spec.initContainers)
  - message: the pod must have no service account and no token
    expression: >-
      variables.pod.spec.?serviceAccountName.orValue("default") == "default" && !variables.pod.spec.?automountServiceAccountToken.orValue(true)
  - message: the pod must have no access to the host
    expression: >-
      !variables.pod.spec.?hostNetwork.orValue(false) && !variables.pod.spec.?hostPID.orValue(false) &&
      !variables.pod.spec.?hostIPC.orValue(false) && !has(variables.pod.spec.runtimeClassName) && !has(variables.pod.spec.resourceClaims) &&
      !has(variables.container.ports) && !has(variables.container.volumeDevices) &&
      variables.container.?resources.limits.orValue({}).all(name, name in ["cpu", "memory", "ephemeral-storage"])
  - message: the pod must be unprivileged
    expression: >-
      variables.pod.spec.?securityContext.runAsUser.hasValue() && variables.pod.spec.?securityContext.seccompProfile.hasValue() &&
      !variables.pod.spec.?securityContext.sysctls.hasValue() &&
      !variables.container.?securityContext.privileged.orValue(false) &&
      !variables.container.?securityContext.allowPrivilegeEscalation.orValue(true) &&
      variables.container.?securityContext.readOnlyRootFilesystem.orValue(false) &&
      variables.container.?securityContext.procMount.orValue("Default") == "Default" &&
      "ALL" in variables.container.?securityContext.capabilities.drop.orValue([]) &&
      !variables.container.?securityContext.capabilities.add.hasValue() &&
      [variables.pod.spec.securityContext, variables.container.securityContext].all(context,
      context.?runAsUser.orValue(65532) == 65532 && context.?seccompProfile.type.orValue("RuntimeDefault") == "RuntimeDefault" &&
      context.?appArmorProfile.type.orValue("RuntimeDefault") == "RuntimeDefault" && !context.?seLinuxOptions.type.hasValue()) &&
      variables.pod.?metadata.annotations.orValue({}).all(key, !key.startsWith("container.apparmor."))
  - message: the pod must not keep other pods off its node
    expression: "!variables.pod.spec.?affinity.podAntiAffinity.hasValue()"
  - message: the container must run no hook or probe command
    expression: >-
      !has(variables.container.lifecycle) && !has(variables.container.startupProbe) && !has(variables.container.livenessProbe) &&
      (!has(variables.container.readinessProbe) || has(variables.container.readinessProbe.tcpSocket))
  - message: the environment must not come from a Secret or ConfigMap
    expression: >-
      !has(variables.container.envFrom) && variables.container.?env.orValue([]).all(entry, !has(entry.valueFrom) || has(entry.valueFrom.fieldRef))
  # A node may read every Secret that its pods name.
  - message: the pod must not refer to one of Holdfast's own Secrets
    expression: >-
      (variables.pod.spec.?imagePullSecrets.orValue([]).map(secret, secret.name) +
      variables.pod.spec.?volumes.orValue([]).map(volume, has(volume.secret), volume.secret.secretName)).all(name,
      !name.matches("{{ include "holdfast.ownSecrets" . }}"))
{{- end }}

{{- include "holdfast.policy" (list . "holdfast-pod-deletion" "controller" "web") }}
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [DELETE]}]
  variables:
  - name: isGuard
    expression: request.namespace == "{{ .Release.Namespace }}" && oldObject.metadata.?labels["holdfast.dev/guard"].hasValue()
  - name: hasClaim
    expression: oldObject.spec.?volumes.orValue([]).exists(volume, has(volume.persistentVolumeClaim) || has(volume.ephemeral))
  # A failover also evicts pods that it depends on from a node that is down: an operator, the cluster's DNS, and Holdfast's webhook.
  - name: isOfDeployment
    expression: oldObject.metadata.?ownerReferences.orValue([]).exists(owner, owner.kind == "ReplicaSet")
  - name: mayBeOperator
    expression: request.namespace != "kube-system" && oldObject.metadata.?labels["app.kubernetes.io/name"].orValue("holdfast") != "holdfast"
  - name: isDns
    expression: request.namespace == "kube-system" && oldObject.metadata.?labels["k8s-app"].orValue("") == "kube-dns"
  - name: isWebhook
    expression: request.namespace == "{{ .Release.Namespace }}" && oldObject.metadata.?labels["app.kubernetes.io/component"].orValue("") == "web"
  validations:
  - message: holdfast-web may delete only guards
    expression: variables.isGuard || !request.userInfo.username.endsWith(":holdfast-web")
  - message: the pod has no claim, and is neither a guard nor an operator, the cluster's DNS or Holdfast's webhook
    expression: >-
      variables.isGuard || variables.hasClaim ||
      (variables.isOfDeployment && (variables.mayBeOperator || variables.isDns || variables.isWebhook))
{{- if .Values.drainProtection.enabled }}
---
{{- include "holdfast.policy" (list . "holdfast-guards" "controller") }}
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE]}]
    namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: {{ quote .Release.Namespace }}}}
  variables:
  - {name: pod, expression: dyn(object)}
  - {name: container, expression: "variables.pod.spec.containers[0]"}
  validations:
  {{- include "holdfast.unprivilegedPod" . }}
  # With another label or owner, a Service or the CLI would take it for one of Holdfast's other pods.
  - message: the pod must have the label and the owner of a guard
    expression: >-
      object.metadata.?labels["app.kubernetes.io/component"].orValue("") == "guard" &&
      object.metadata.?ownerReferences.orValue([]).all(owner, owner.kind == "PodTemplate")
  {{- $resources := default dict .Values.resources.nodeSidecars }}
  {{- /* The defaults leave space for what a LimitRange adds. */}}
  {{- $most := merge dict (default dict $resources.requests) (default dict $resources.limits) (dict "cpu" "500m" "memory" "512Mi" "ephemeral-storage" "2Gi") }}
  # A guard has a high priority, so large or many guards would preempt other pods.
  - message: the pod must be named after its node, and request no more than a guard
    expression: >-
      object.metadata.name == "holdfast-guard-" + object.spec.?nodeName.orValue("") && !has(variables.pod.spec.resources)
      {{- range $name, $amount := $most }} &&
      !quantity(variables.container.?resources.requests["{{ $name }}"].orValue("0")).isGreaterThan(quantity("{{ $amount }}"))
      {{- end }}
  - message: the pod must run the command of a guard, without volumes
    expression: >-
      variables.container.?command.orValue([]) == ["/usr/bin/holdfast-controller", "guard", "$(HOLDFAST_PLACEMENT_SERVICE_HOST)"] &&
      !has(variables.container.args) && !has(object.spec.volumes)
{{- end }}
{{- if .Values.backups.enabled }}
---
{{- include "holdfast.policy" (list . "holdfast-jobs" "controller") }}
  matchConstraints:
    resourceRules: [{apiGroups: [batch], apiVersions: [v1], resources: [jobs], operations: [CREATE, DELETE]}]
  validations:
  - message: the Job must have the label of a mover, and one pod
    expression: >-
      [object, oldObject].all(job, job == null ||
      (job.spec.template.?metadata.labels["app.kubernetes.io/component"].orValue("") == "mover" &&
      job.spec.?parallelism.orValue(1) == 1 && !job.spec.?manualSelector.orValue(false)))
---
{{- include "holdfast.policy" (list . "holdfast-movers" "controller") }}
  matchConstraints:
    resourceRules: [{apiGroups: [batch], apiVersions: [v1], resources: [jobs], operations: [CREATE]}]
  variables:
  - {name: pod, expression: dyn(object.spec.template)}
  - {name: container, expression: "variables.pod.spec.containers[0]"}
  validations:
  {{- include "holdfast.unprivilegedPod" . }}
  - message: the pod must have no priority, with which it could preempt others
    expression: "!has(variables.pod.spec.priorityClassName)"
  # A Job's pod is created later and by Kubernetes, so this policy would not see what an annotation makes a webhook inject.
  - message: the pod may have only the chart's podAnnotations
    expression: >-
      variables.pod.?metadata.annotations.orValue({}).all(key,
      dyn({{ toJson (default dict .Values.podAnnotations) }})[?key] == variables.pod.metadata.annotations[?key])
  # Another variable, such as LD_PRELOAD, could load code from a volume.
  - message: the pod must run `holdfast backup`, with the environment of a mover
    expression: >-
      variables.container.?command.orValue([]) == ["/usr/bin/holdfast", "--credentials=/certificate/credentials.pem", "backup"] &&
      !has(variables.container.workingDir) && variables.container.?env.orValue([]).all(entry,
      entry.name in ["HOLDFAST_BACKUP_KEY_FILE", "HOLDFAST_MOVER_NODE", "RAYON_NUM_THREADS", "MALLOC_ARENA_MAX"])
  - message: the pod may mount only its certificate, and the Secret and directory of a target
    expression: >-
      variables.pod.spec.?volumes.orValue([]).all(volume,
      (volume.name in ["certificate", "secret"] && has(volume.secret)) ||
      (volume.name == "target" && (has(volume.nfs) || has(volume.persistentVolumeClaim)))) &&
      variables.container.?volumeMounts.orValue([]).all(mount, mount.mountPath == "/" + mount.name)
{{- end }}
{{- if or .Values.drainProtection.enabled .Values.backups.enabled }}
---
{{- /* Kustomize and mirroring webhooks rename images, but not in an expression. So the image may also be that of Holdfast's Deployments.
The parameter is no PodTemplate, because the API server would not watch that kind again after a new installation. */}}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: holdfast-images
  labels: { {{- include "holdfast.labels" . }}}
spec:
  policyName: holdfast-images
  validationActions: {{ has "holdfast-images" .Values.admissionPolicies.auditOnly | ternary "[Audit]" "[Deny]" }}
  # Deny would apply to all users, so the first controller could not be created.
  paramRef:
    namespace: {{ .Release.Namespace }}
    selector:
      matchLabels: {app.kubernetes.io/name: holdfast}
      matchExpressions: [{key: app.kubernetes.io/component, operator: In, values: [controller, web, ca]}]
    parameterNotFoundAction: Allow
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-images
  labels: { {{- include "holdfast.labels" . }}}
spec:
  failurePolicy: Fail
  paramKind: {apiVersion: v1, kind: Pod}
  matchConstraints:
    namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: {{ quote .Release.Namespace }}}}
    resourceRules:
    - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE]}
    - {apiGroups: [batch], apiVersions: [v1], resources: [jobs], operations: [CREATE]}
  matchConditions:
  - name: is-holdfast
    expression: request.userInfo.username == "system:serviceaccount:{{ .Release.Namespace }}:holdfast-controller"
  variables:
  - name: image
    expression: >-
      (request.kind.kind == "Job" ? dyn(object).spec.template : dyn(object)).spec.containers[0].image
  validations:
  - message: the pod must have the image {{ include "holdfast.image" . }}, or one that all pods of Holdfast's Deployments have
    expression: >-
      variables.image == "{{ include "holdfast.image" . }}" || params.spec.containers.exists(own, own.image == variables.image)
{{- end }}
