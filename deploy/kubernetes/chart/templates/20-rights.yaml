apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-node
  namespace: {{ .Release.Namespace }}
  labels: {app.kubernetes.io/name: holdfast}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-controller
  namespace: {{ .Release.Namespace }}
  labels: {app.kubernetes.io/name: holdfast}
---
# What a node needs of Kubernetes: the registry in which nodes agree on numbers and founders, and which authority
# signs. Creation cannot be limited to a name.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-node
  namespace: {{ .Release.Namespace }}
  labels: {app.kubernetes.io/name: holdfast}
rules:
- {apiGroups: [""], resources: [configmaps], verbs: [create]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-registry], verbs: [get, update]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-authority], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-node
  namespace: {{ .Release.Namespace }}
  labels: {app.kubernetes.io/name: holdfast}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: holdfast-node}
subjects:
- {kind: ServiceAccount, name: holdfast-node, namespace: {{ .Release.Namespace }}}
---
# A node asks for its certificate with an object of Kubernetes, into which the API server writes who asks.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-node
  labels: {app.kubernetes.io/name: holdfast}
rules:
- {apiGroups: [certificates.k8s.io], resources: [certificatesigningrequests], verbs: [create, get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-node
  labels: {app.kubernetes.io/name: holdfast}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: holdfast-node}
subjects:
- {kind: ServiceAccount, name: holdfast-node, namespace: {{ .Release.Namespace }}}
---
# The controllers sign for nodes, and for nobody else.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-authority
  labels: {app.kubernetes.io/name: holdfast}
rules:
- {apiGroups: [certificates.k8s.io], resources: [certificatesigningrequests], verbs: [get, list, watch]}
- {apiGroups: [certificates.k8s.io], resources: [certificatesigningrequests/approval, certificatesigningrequests/status], verbs: [patch]}
- {apiGroups: [certificates.k8s.io], resources: [signers], resourceNames: [holdfast.dev/node], verbs: [approve, sign]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-authority
  labels: {app.kubernetes.io/name: holdfast}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: holdfast-authority}
subjects:
- {kind: ServiceAccount, name: holdfast-controller, namespace: {{ .Release.Namespace }}}
---
# The failover controller: sees nodes, pods and volumes, taints nodes, deletes pods of lost nodes, tells
# about it, and has the API server trust it when that asks where new pods belong.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-failover
  labels: {app.kubernetes.io/name: holdfast}
rules:
- {apiGroups: [""], resources: [nodes], verbs: [get, list, watch, patch]}
- {apiGroups: [""], resources: [pods], verbs: [list, delete]}
- {apiGroups: [""], resources: [persistentvolumes], verbs: [list, watch, patch]}
# The health of their volumes.
- {apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [patch]}
- {apiGroups: [events.k8s.io], resources: [events], verbs: [create]}
- {apiGroups: [admissionregistration.k8s.io], resources: [mutatingwebhookconfigurations], resourceNames: [holdfast-placement], verbs: [get, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-failover
  labels: {app.kubernetes.io/name: holdfast}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: holdfast-failover}
subjects:
- {kind: ServiceAccount, name: holdfast-controller, namespace: {{ .Release.Namespace }}}
---
# csi-provisioner and csi-resizer, as their own documents list it for drivers without attachment.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-provisioner
  labels: {app.kubernetes.io/name: holdfast}
rules:
- {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, patch, delete]}
- {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch, update, patch]}
- {apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [update, patch]}
- {apiGroups: [""], resources: [pods, nodes], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [events], verbs: [list, watch, create, update, patch]}
- {apiGroups: [storage.k8s.io], resources: [storageclasses, csinodes, volumeattributesclasses], verbs: [get, list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-provisioner
  labels: {app.kubernetes.io/name: holdfast}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: holdfast-provisioner}
subjects:
- {kind: ServiceAccount, name: holdfast-controller, namespace: {{ .Release.Namespace }}}
---
# Within the namespace: the sidecars elect leaders, and csi-provisioner publishes capacity, owned by the
# Deployment of its pod. The authority's key is in a Secret, Prometheus' certificate in another, and the registry names the
# cluster. Creation cannot be limited to a name.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-controller
  namespace: {{ .Release.Namespace }}
  labels: {app.kubernetes.io/name: holdfast}
rules:
- {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, list, watch, create, update, patch, delete]}
- {apiGroups: [storage.k8s.io], resources: [csistoragecapacities], verbs: [get, list, watch, create, update, patch, delete]}
- {apiGroups: [""], resources: [pods], verbs: [get]}
- {apiGroups: [apps], resources: [replicasets], verbs: [get]}
- {apiGroups: [""], resources: [secrets], verbs: [create]}
- {apiGroups: [""], resources: [secrets], resourceNames: [holdfast-authority, holdfast-metrics], verbs: [get, update]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-registry], verbs: [get]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-authority], verbs: [get, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-controller
  namespace: {{ .Release.Namespace }}
  labels: {app.kubernetes.io/name: holdfast}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: holdfast-controller}
subjects:
- {kind: ServiceAccount, name: holdfast-controller, namespace: {{ .Release.Namespace }}}
