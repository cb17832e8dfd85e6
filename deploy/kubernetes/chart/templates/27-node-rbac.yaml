apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-node
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
---
# A node uses the registry, in which nodes agree on their IDs and the initial voters, and reads the
# CA's fingerprint, the number of nodes and the progress of an update. RBAC cannot restrict `create` to a name.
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
- {apiGroups: [apps], resources: [daemonsets], resourceNames: [holdfast-node, holdfast-devices], verbs: [get]}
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
# A node writes only the registry, and once the cluster is decided, only its own entry and placeholders for nodes that have not registered.
# CEL cannot parse JSON, so the text is split at the indentation with which every release prints it (deploy/join/src/object.rs).
{{- include "holdfast.policy" (list . "holdfast-registry" "node") }}
  matchConstraints:
    resourceRules:
    - {apiGroups: [""], apiVersions: [v1], resources: [configmaps], operations: [CREATE, UPDATE]}
  variables:
  - name: ownPrefix
    expression: request.userInfo.extra['authentication.kubernetes.io/node-name'][0] + '"'
  {{- range $age, $object := dict "old" "oldObject" "new" "object" }}
  # The fields before `last`, and the rest.
  - name: {{ $age }}Head
    expression: |-
      {{ $object }}.data['registry.json'].split('\n  "last": ', 2)
  # The value of `last`, and the rest.
  - name: {{ $age }}Last
    expression: |-
      variables.{{ $age }}Head[1].split(',\n  "nodes": {\n    "', 2)
  # The entries, and what follows them.
  - name: {{ $age }}Nodes
    expression: variables.{{ $age }}Last[1].split('\n  }', 2)
  - name: {{ $age }}Entries
    expression: (variables.{{ $age }}Nodes[0] + ',').split('\n    "')
  - name: {{ $age }}Others
    expression: |-
      variables.{{ $age }}Entries.filter(entry, !entry.startsWith(variables.ownPrefix) && !entry.contains('"address": ""'))
  {{- end }}
  - name: changed
    expression: |-
      variables.newEntries.filter(entry,
        (entry.startsWith(variables.ownPrefix) || entry.contains('"address": ""')) && !(entry in variables.oldEntries))
  - name: isUndecided
    expression: |-
      oldObject == null || variables.oldHead[0].endsWith('"recreated": false,\n  "initial_voters": [],')
  validations:
  - expression: object.metadata.name == "holdfast-registry"
    message: a node writes only the ConfigMap holdfast-registry
  - expression: "!has(object.immutable) && !has(object.metadata.ownerReferences) && !has(object.metadata.finalizers)"
    message: the registry must not be immutable, or have owners or finalizers
  - expression: variables.isUndecided || (variables.newHead[0] == variables.oldHead[0] && variables.newNodes[1] == variables.oldNodes[1])
    message: the cluster and its initial voters must not change
  - expression: |-
      variables.isUndecided || (variables.newLast[0].matches('^[1-9][0-9]*$')
        && int(variables.newLast[0]) >= int(variables.oldLast[0]) && int(variables.newLast[0]) < int(variables.oldLast[0]) + 1000000)
    message: the last node id must not decrease, or increase by a million
  - expression: |-
      variables.isUndecided || (variables.newOthers == variables.oldOthers
        && variables.changed.map(entry, entry.split('"')[0] + '"').all(name, !variables.oldOthers.exists(other, other.startsWith(name))))
    message: the entries of other nodes must not change
  - expression: |-
      variables.isUndecided || variables.changed.all(entry, entry.matches(
        '^[-.a-z0-9]{1,253}": [{]\n {6}"number": [1-9][0-9]{0,17},\n {6}"address": "[.:0-9a-f]{0,45}",\n {6}"prepared": (true|false),\n {6}"may_bootstrap": (true|false)\n {4}[}],$'))
    message: an entry is malformed
