# What the group `tenants` may do and use in one namespace: kubectl apply -n NAMESPACE -f tenant.yaml
apiVersion: v1
kind: ResourceQuota
metadata: {name: storage}
spec:
  hard:
    # A restore needs a second claim of the same size while it runs.
    requests.storage: 100Gi
    persistentvolumeclaims: "20"
    # Each snapshot can keep as much data as its volume, also after the claim is deleted.
    count/volumesnapshots.snapshot.storage.k8s.io: "10"
    count/backupsources.holdfast.dev: "5"
    count/pods: "50"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: tenant}
rules:
- {apiGroups: [""], resources: [pods, persistentvolumeclaims], verbs: [get, list, watch, create, patch, delete]}
- {apiGroups: [""], resources: [events], verbs: [list, watch]}
- {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots], verbs: [get, list, watch, create, patch, delete]}
- {apiGroups: [holdfast.dev], resources: [backupsources], verbs: [get, list, watch, create, patch, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: tenant}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: tenant}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: Group, name: tenants}]
