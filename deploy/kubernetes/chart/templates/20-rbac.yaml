apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-node
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-controller
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
---
# A node uses the registry, in which nodes agree on their IDs and the initial voters, and reads the
# CA's fingerprint and the number of nodes. RBAC cannot restrict `create` to a name.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-node
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
rules:
- {apiGroups: [""], resources: [configmaps], verbs: [create]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-registry], verbs: [get, update]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-ca], verbs: [get]}
- {apiGroups: [apps], resources: [daemonsets], resourceNames: [holdfast-node], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-node
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: holdfast-node}
subjects:
- {kind: ServiceAccount, name: holdfast-node, namespace: {{ .Release.Namespace }}}
---
# A node requests its certificate with a CertificateSigningRequest, in which the API server records
# the requester.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-node
  labels: { {{- include "holdfast.labels" . }}}
rules:
- {apiGroups: [certificates.k8s.io], resources: [certificatesigningrequests], verbs: [create, get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-node
  labels: { {{- include "holdfast.labels" . }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: holdfast-node}
subjects:
- {kind: ServiceAccount, name: holdfast-node, namespace: {{ .Release.Namespace }}}
---
# The controllers may sign node certificates only.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-ca
  labels: { {{- include "holdfast.labels" . }}}
rules:
- {apiGroups: [certificates.k8s.io], resources: [certificatesigningrequests], verbs: [get, list, watch]}
- {apiGroups: [certificates.k8s.io], resources: [certificatesigningrequests/approval, certificatesigningrequests/status], verbs: [patch]}
- {apiGroups: [certificates.k8s.io], resources: [signers], resourceNames: [holdfast.dev/node], verbs: [approve, sign]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-ca
  labels: { {{- include "holdfast.labels" . }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: holdfast-ca}
subjects:
- {kind: ServiceAccount, name: holdfast-controller, namespace: {{ .Release.Namespace }}}
---
# The failover controller watches nodes and volumes, taints down nodes, deletes their pods, and
# emits Events. The admission webhook watches pods and adds its certificate to its own
# configuration.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-failover
  labels: { {{- include "holdfast.labels" . }}}
rules:
- {apiGroups: [""], resources: [nodes], verbs: [get, list, watch, patch]}
- {apiGroups: [""], resources: [pods], verbs: [list, watch, delete]}
- {apiGroups: [""], resources: [persistentvolumes], verbs: [list, watch, patch]}
# To report volume health in the status of claims.
- {apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [patch]}
- {apiGroups: [events.k8s.io], resources: [events], verbs: [create]}
- {apiGroups: [admissionregistration.k8s.io], resources: [mutatingwebhookconfigurations], resourceNames: [holdfast-placement], verbs: [get, patch]}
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
- {apiGroups: [""], resources: [pods, nodes], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [events], verbs: [list, watch, create, update, patch]}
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
# owned by its Deployment. The CA keeps its key in one Secret and Prometheus' certificate in
# another, and reads the cluster ID from the registry. RBAC cannot restrict `create` to a name.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-controller
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
rules:
- {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, list, watch, create, update, patch, delete]}
- {apiGroups: [storage.k8s.io], resources: [csistoragecapacities], verbs: [get, list, watch, create, update, patch, delete]}
- {apiGroups: [""], resources: [pods], verbs: [get]}
- {apiGroups: [apps], resources: [replicasets], verbs: [get]}
- {apiGroups: [""], resources: [secrets], verbs: [create]}
- {apiGroups: [""], resources: [secrets], resourceNames: [holdfast-ca, holdfast-metrics], verbs: [get, update]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-registry], verbs: [get]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-ca], verbs: [get, patch]}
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
