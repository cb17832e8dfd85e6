{{- range $role, $verbs := dict "administrator" "view, operate, administer" "observer" "view" }}
---
# For users of the CLI, together with the Role holdfast-relay (docs/tasks/security/grant-access.md).
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-{{ $role }}
  labels: { {{- include "holdfast.labels" $ }}}
rules:
# The CA asks for these verbs before it signs the user's request.
- {apiGroups: [holdfast.dev], resources: [clusters], verbs: [{{ $verbs }}]}
- {apiGroups: [certificates.k8s.io], resources: [certificatesigningrequests], verbs: [create, get]}
# To find Holdfast's namespace.
- {apiGroups: [rbac.authorization.k8s.io], resources: [clusterrolebindings], resourceNames: [holdfast-node], verbs: [list]}
# For `status`.
- {apiGroups: [""], resources: [nodes, persistentvolumes], verbs: [list]}
- {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [kube-controller-manager, kube-scheduler], verbs: [get]}
- {apiGroups: [apps], resources: [deployments], resourceNames: [coredns, rke2-coredns-rke2-coredns], verbs: [get]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-refusals], verbs: [get]}
- {apiGroups: [storage.k8s.io], resources: [storageclasses], verbs: [list]}
- {apiGroups: [holdfast.dev], resources: [backuptargets, backupschedules, snapshotschedules], verbs: [get, list]}
{{- if eq $role "administrator" }}
# For `why`, `support`, `volume revert` and `backup create`. An observer lacks these, because the pods of tenants may contain passwords.
- {apiGroups: [""], resources: [pods, events], verbs: [list]}
- {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list]}
# For `backup list`, `create` and `restore`.
- {apiGroups: [holdfast.dev], resources: [backuplistings], verbs: [list]}
- {apiGroups: [holdfast.dev], resources: [backupschedules, backuptargets], verbs: [patch]}
- {apiGroups: [holdfast.dev], resources: [backuprestores], verbs: [list, create, delete]}
- {apiGroups: [""], resources: [namespaces], verbs: [get]}
# For `node admit`.
- {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-ca], verbs: [get]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-admissions], verbs: [get, patch]}
{{- end }}
{{- end }}
