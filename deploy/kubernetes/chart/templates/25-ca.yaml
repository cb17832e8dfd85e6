apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-ca
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
---
# The CA publishes its fingerprint, the cluster's id and the owners of the node ids here. A pod whose certificate is from another CA
# requests a new one.
apiVersion: v1
kind: ConfigMap
metadata:
  name: holdfast-ca
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
---
# The nodes that an administrator has revoked, or admitted with `holdfast node admit` (docs/tasks/security/compromised-node.md).
apiVersion: v1
kind: ConfigMap
metadata:
  name: holdfast-admissions
  # Revocations must last as long as the CA's Secret, which Helm does not delete.
  annotations: {{ include "holdfast.keep" . }}
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
---
# The CA answers the requests of its own signers, and asks RBAC for the roles of users.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-ca
  labels: { {{- include "holdfast.labels" . }}}
rules:
- {apiGroups: [certificates.k8s.io], resources: [certificatesigningrequests], verbs: [get, list, watch]}
- {apiGroups: [certificates.k8s.io], resources: [certificatesigningrequests/approval, certificatesigningrequests/status], verbs: [update]}
- {apiGroups: [certificates.k8s.io], resources: [signers], resourceNames: [holdfast.dev/node, holdfast.dev/user], verbs: [approve, sign]}
- {apiGroups: [authorization.k8s.io], resources: [subjectaccessreviews], verbs: [create]}
# It publishes the certificate of the service for changed blocks, or withdraws that service.
- {apiGroups: [cbt.storage.k8s.io], resources: [snapshotmetadataservices], resourceNames: [csi.holdfast.dev], verbs: [get, create, patch, delete]}
---
# It keeps its key in one Secret, and the certificates of Prometheus and of that service in two others.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-ca
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
rules:
- {apiGroups: [""], resources: [secrets], verbs: [create]}
- {apiGroups: [""], resources: [secrets], resourceNames: [holdfast-ca, holdfast-metrics, holdfast-snapshot-metadata-tls], verbs: [get, update]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-admissions, holdfast-registry], verbs: [get]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-ca], verbs: [get, update]}
---
# The other Deployments request their certificates, notice a new CA, and read the refusals.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-ca-client
  labels: { {{- include "holdfast.labels" . }}}
rules:
- {apiGroups: [certificates.k8s.io], resources: [certificatesigningrequests], verbs: [create, get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-ca-client
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
rules:
- {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-ca, holdfast-refusals], verbs: [get]}
{{- range $role, $accounts := dict "holdfast-ca" (list "holdfast-ca") "holdfast-ca-client" (list "holdfast-controller" "holdfast-web") }}
{{- range $kind := list "ClusterRole" "Role" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata:
  name: {{ $role }}
  {{- if eq $kind "Role" }}
  namespace: {{ $.Release.Namespace }}
  {{- end }}
  labels: { {{- include "holdfast.labels" $ }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ $kind }}, name: {{ $role }}}
subjects:
{{- range $accounts }}
- {kind: ServiceAccount, name: {{ . }}, namespace: {{ $.Release.Namespace }}}
{{- end }}
{{- end }}
{{- end }}
---
# Another signer might approve whatever it is sent.
{{- include "holdfast.policy" (list . "holdfast-signing-requests" "node" "controller" "web") }}
  matchConstraints:
    resourceRules:
    - {apiGroups: [certificates.k8s.io], apiVersions: [v1], resources: [certificatesigningrequests], operations: [CREATE]}
  validations:
  - expression: object.spec.signerName == "holdfast.dev/node"
    message: the signer must be holdfast.dev/node
---
# RBAC cannot restrict `create` to a name. The controllers could otherwise plant a CA while its Secret is missing, and Kubernetes would
# fill a Secret of another type with the token of any service account.
{{- include "holdfast.policy" (list . "holdfast-secrets" "ca" "controller") }}
  matchConstraints:
    resourceRules:
    - {apiGroups: [""], apiVersions: [v1], resources: [secrets], operations: [CREATE]}
  validations:
  - expression: object.type == "Opaque"
    message: the type must be Opaque
  - expression: >-
      request.userInfo.username.endsWith(":holdfast-ca")
      ? object.metadata.name in ["holdfast-ca", "holdfast-metrics", "holdfast-snapshot-metadata-tls"]
      : object.metadata.name.matches("^holdfast-(backup|restore)-[0-9a-f]{12}$")
    message: the CA creates only its own Secrets, and the controllers only those of movers
---
{{- include "holdfast.deployment" (list . "ca" 2) }}
      containers:
      - name: ca
        {{- include "holdfast.container" . | nindent 8 }}
        command: [/usr/bin/holdfast-controller, ca, --namespace={{ .Release.Namespace }}, {{ print "--log=" .Values.log | quote }}]
        {{- if .Values.snapshots.metadata }}
        args: [--snapshot-metadata]
        {{- end }}
        resources: {{ include "holdfast.resources" (list .Values.resources.ca 1) }}
