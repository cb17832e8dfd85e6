# The web UI over TLS. It is available once a Secret holdfast-web of type kubernetes.io/tls exists
# (docs/web.md).
apiVersion: v1
kind: Service
metadata:
  name: holdfast-web
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
spec:
  selector: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: controller}
  # Each controller keeps its own history of volume statistics.
  sessionAffinity: ClientIP
  ports: [{name: https, port: 443, targetPort: web, appProtocol: https}]
---
# The controllers authenticate and authorize the users of the web UI through the API server.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-web
  labels: { {{- include "holdfast.labels" . }}}
rules:
- {apiGroups: [authentication.k8s.io], resources: [tokenreviews], verbs: [create]}
- {apiGroups: [authorization.k8s.io], resources: [subjectaccessreviews], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-web
  labels: { {{- include "holdfast.labels" . }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: holdfast-web}
subjects:
- {kind: ServiceAccount, name: holdfast-controller, namespace: {{ .Release.Namespace }}}
---
# Bind this role to users who may view the web UI. It shows the claims of all namespaces.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-viewer
  labels: { {{- include "holdfast.labels" . }}}
rules:
- {apiGroups: [holdfast.dev], resources: [clusters], verbs: [view]}
---
# Bind this role to users who may also perform actions. Claims and snapshots are created and
# expanded with the user's own token.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-operator
  labels: { {{- include "holdfast.labels" . }}}
rules:
- {apiGroups: [holdfast.dev], resources: [clusters], verbs: [view, operate]}
- {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, create, patch]}
- {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots], verbs: [create]}
