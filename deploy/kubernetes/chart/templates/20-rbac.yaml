apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-controller
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
---
# The failover controller watches nodes and volumes, taints down nodes, deletes their pods, and
# emits Events. The admission policies restrict what this role and the others below may write.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-failover
  labels: { {{- include "holdfast.labels" . }}}
rules:
- {apiGroups: [""], resources: [nodes], verbs: [get, list, watch, patch]}
- {apiGroups: [""], resources: [pods], verbs: [list, watch, delete]}
# To avoid an API server that is on a down node.
- {apiGroups: [discovery.k8s.io], resources: [endpointslices], resourceNames: [kubernetes], verbs: [list]}
- {apiGroups: [""], resources: [persistentvolumes], verbs: [list, watch, patch]}
# To report volume health in the status of claims.
- {apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [patch]}
- {apiGroups: [events.k8s.io], resources: [events], verbs: [create]}
# To mark the default class.
- {apiGroups: [storage.k8s.io], resources: [storageclasses], resourceNames: [holdfast-replicated, holdfast-single], verbs: [patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-failover
  labels: { {{- include "holdfast.labels" . }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: holdfast-failover}
subjects:
- {kind: ServiceAccount, name: holdfast-controller, namespace: {{ .Release.Namespace }}}
---
# csi-provisioner and csi-resizer: the permissions that their documentation lists for drivers
# without attachment.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-provisioner
  labels: { {{- include "holdfast.labels" . }}}
rules:
- {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, patch, delete]}
- {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch, update, patch]}
- {apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [update, patch]}
- {apiGroups: [""], resources: [nodes], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [events], verbs: [list, create, patch]}
- {apiGroups: [storage.k8s.io], resources: [storageclasses, csinodes, volumeattributesclasses], verbs: [get, list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-provisioner
  labels: { {{- include "holdfast.labels" . }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: holdfast-provisioner}
subjects:
- {kind: ServiceAccount, name: holdfast-controller, namespace: {{ .Release.Namespace }}}
---
# Namespaced permissions. The sidecars elect leaders, and csi-provisioner publishes capacity objects
# owned by its Deployment.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-controller
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
rules:
- {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, create, update]}
- {apiGroups: [storage.k8s.io], resources: [csistoragecapacities], verbs: [get, list, watch, create, update, patch, delete]}
- {apiGroups: [""], resources: [pods], verbs: [get]}
- {apiGroups: [apps], resources: [replicasets], verbs: [get]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-refusals], verbs: [get, patch]}
---
# The controllers record here why Kubernetes refuses their guards or movers, for `holdfast status` and the metrics.
apiVersion: v1
kind: ConfigMap
metadata:
  name: holdfast-refusals
  # It reports a prune that was refused halfway.
  annotations: {{ include "holdfast.keep" . }}
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-controller
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: holdfast-controller}
subjects:
- {kind: ServiceAccount, name: holdfast-controller, namespace: {{ .Release.Namespace }}}
