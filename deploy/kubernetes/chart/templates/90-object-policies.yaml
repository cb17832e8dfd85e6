{{- /* RBAC grants a verb on all objects of a kind. These policies hold the controllers, their sidecars and holdfast-web to Holdfast's own
(docs/reference/permissions.md). They must allow what the controllers of the previous release do, which run under them during an
upgrade. */}}
{{- include "holdfast.policy" (list . "holdfast-taint" "controller") }}
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], resources: [nodes], operations: [UPDATE]}]
  validations:
  - message: only the taints of a node may change
    expression: >-
      {{ include "holdfast.unchanged" (list "metadata.labels" "metadata.annotations" "metadata.finalizers" "metadata.ownerReferences") }} &&
      {{ include "holdfast.unchanged" (list "spec.unschedulable" "spec.podCIDRs" "spec.providerID" "spec.configSource") }}
  - message: only the taint holdfast.dev/fenced:NoSchedule may be added
    expression: >-
      object.spec.?taints.orValue([]).all(taint,
      taint in oldObject.spec.?taints.orValue([]) || (taint.key == "holdfast.dev/fenced" && taint.effect == "NoSchedule"))
  - message: only the taint holdfast.dev/fenced may be removed
    expression: oldObject.spec.?taints.orValue([]).all(taint, taint in object.spec.?taints.orValue([]) || taint.key == "holdfast.dev/fenced")
---
{{- include "holdfast.policy" (list . "holdfast-volumes" "controller") }}
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], resources: [persistentvolumes], operations: [CREATE, UPDATE, DELETE]}]
  variables:
  # A node may read the Secrets of a volume whose claim one of its pods names.
  - name: secrets
    expression: >-
      object == null || !has(object.spec.csi) ? [] :
      ["nodeStageSecretRef", "nodePublishSecretRef", "nodeExpandSecretRef"].map(field, dyn(object).spec.csi[?field].hasValue(), dyn(object).spec.csi[field])
  validations:
  - message: the PersistentVolume must have the driver csi.holdfast.dev
    expression: >-
      [object, oldObject].all(volume, volume == null || volume.spec.?csi.driver.orValue("") == "csi.holdfast.dev")
  # That provisioner would delete its own volume with the same handle.
  - message: the PersistentVolume must not be given to another provisioner
    expression: >-
      object == null || ["pv.kubernetes.io/provisioned-by", "pv.kubernetes.io/migrated-to"].all(key,
      object.metadata.?annotations[key].orValue("csi.holdfast.dev") == "csi.holdfast.dev" ||
      (oldObject != null && object.metadata.?annotations[key] == oldObject.metadata.?annotations[key]))
  - message: the PersistentVolume must not refer to one of Holdfast's own Secrets
    expression: >-
      variables.secrets.all(secret, secret["namespace"] != "{{ .Release.Namespace }}" || !secret.name.matches("{{ include "holdfast.ownSecrets" . }}"))
  - message: the volume's Secret must be in Holdfast's namespace, in that of its claim unless that is kube-system, or in one of the chart's admissionPolicies.secretNamespaces
    expression: >-
      variables.secrets.all(secret,
      secret["namespace"] in {{ append (default list .Values.admissionPolicies.secretNamespaces) .Release.Namespace | toJson }} ||
      (secret["namespace"] == dyn(object).spec.?claimRef["namespace"].orValue("") && secret["namespace"] != "kube-system") ||
      (oldObject != null && {{ include "holdfast.unchanged" (list "spec.claimRef" "spec.csi") }}))
---
{{- include "holdfast.policy" (list . "holdfast-claims" "controller") }}
  matchConstraints:
    resourceRules:
    - {apiGroups: [""], apiVersions: [v1], resources: [persistentvolumeclaims, persistentvolumeclaims/status], operations: [CREATE, UPDATE, DELETE]}
  validations:
  # A policy cannot look up a claim's class or volume. Kubernetes writes this annotation, unless it binds the claim to an existing volume.
  - message: the claim belongs to another provisioner; if not, remove its annotation volume.kubernetes.io/storage-provisioner
    expression: >-
      oldObject == null ||
      oldObject.metadata.?annotations["volume.kubernetes.io/storage-provisioner"].orValue("csi.holdfast.dev") == "csi.holdfast.dev"
  - message: the spec, labels and owners of a claim must not change
    expression: >-
      request.operation != "UPDATE" || ({{ include "holdfast.unchanged" (list "spec" "metadata.labels" "metadata.ownerReferences") }})
  # A mover could mount it, and it could be bound to a directory of a host.
  - message: no claim may be created in Holdfast's namespace; restore into another
    expression: request.operation != "CREATE" || request.namespace != "{{ .Release.Namespace }}"
---
{{- include "holdfast.policy" (list . "holdfast-leases" "controller") }}
  matchConstraints:
    resourceRules: [{apiGroups: [coordination.k8s.io], apiVersions: [v1], resources: [leases], operations: [CREATE, UPDATE]}]
    namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: {{ quote .Release.Namespace }}}}
  validations:
  - message: the Lease must be that of a sidecar of csi.holdfast.dev
    expression: object.metadata.name.endsWith("csi-holdfast-dev")
---
{{- include "holdfast.policy" (list . "holdfast-webhooks" "web") }}
  matchConstraints:
    resourceRules:
    - {apiGroups: [admissionregistration.k8s.io], apiVersions: [v1], resources: [mutatingwebhookconfigurations], operations: [UPDATE]}
  validations:
  - message: only the caBundle of a webhook may change
    expression: >-
      {{ include "holdfast.unchanged" (list "metadata.labels" "metadata.annotations" "metadata.finalizers" "metadata.ownerReferences") }} &&
      has(object.webhooks) && size(object.webhooks) == size(oldObject.webhooks) &&
      object.webhooks.all(new, oldObject.webhooks.exists(old, new.name == old.name
      {{- range list "clientConfig.service" "clientConfig.url" "rules" "matchConditions" "matchPolicy" "namespaceSelector" "objectSelector"
        "failurePolicy" "timeoutSeconds" "sideEffects" "reinvocationPolicy" "admissionReviewVersions" }} &&
      new.?{{ . }} == old.?{{ . }}
      {{- end }}))
{{- if .Values.snapshots.enabled }}
---
{{- include "holdfast.policy" (list . "holdfast-snapshot-contents" "controller") }}
  matchConstraints:
    resourceRules:
    - apiGroups: [snapshot.storage.k8s.io, groupsnapshot.storage.k8s.io]
      apiVersions: ["*"]
      resources: [volumesnapshotcontents/*, volumegroupsnapshotcontents/*]
      operations: [UPDATE]
  validations:
  - message: the content must have the driver csi.holdfast.dev
    expression: object.spec.driver == "csi.holdfast.dev" && oldObject.spec.driver == "csi.holdfast.dev"
---
{{- include "holdfast.policy" (list . "holdfast-snapshots" "controller") }}
  matchConstraints:
    resourceRules: [{apiGroups: [snapshot.storage.k8s.io], apiVersions: ["*"], resources: [volumesnapshots], operations: [UPDATE]}]
  validations:
  - message: only the finalizers of a VolumeSnapshot may change
    expression: >-
      {{ include "holdfast.unchanged" (list "spec" "metadata.labels" "metadata.annotations" "metadata.ownerReferences") }}
{{- end }}
