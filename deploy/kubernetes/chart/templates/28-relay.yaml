# Lets a user's `holdfast` reach the nodes through one of their pods (docs/tasks/operate/connect.md). Any other command in
# such a pod would be root on the node, so the last rule puts this role's users under the policy below.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-relay
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
rules:
- {apiGroups: [""], resources: [pods], verbs: [get, list]}
- {apiGroups: [""], resources: [pods/exec], verbs: [create, get]}
- {apiGroups: [holdfast.dev], resources: [relays], verbs: [use]}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: holdfast-relay
  labels: { {{- include "holdfast.labels" . }}}
spec:
  policyName: holdfast-relay
  validationActions: {{ has "holdfast-relay" .Values.admissionPolicies.auditOnly | ternary "[Audit]" "[Deny]" }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-relay
  labels: { {{- include "holdfast.labels" . }}}
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: {{ quote .Release.Namespace }}}}
    resourceRules:
    - {apiGroups: [""], apiVersions: [v1], operations: [CONNECT], resources: [pods/exec]}
  matchConditions:
  - name: has-the-role
    expression: authorizer.group('holdfast.dev').resource('relays').namespace(request.namespace).check('use').allowed()
  # A user who may create pods in this namespace is root on the nodes already.
  - name: is-not-root
    expression: "!authorizer.group('').resource('pods').namespace(request.namespace).check('create').allowed()"
  variables:
  - {name: command, expression: "object.?container.orValue('') == 'replicator' ? object.command.join(' ') : ''"}
  # `gather` is the diagnosis without a certificate, so the verb that the CA would ask for is checked here.
  - {name: verb, expression: "variables.command.contains('everything') ? 'administer' : 'view'"}
  validations:
  - expression: >-
      variables.command == 'holdfast relay' ||
      variables.command.matches('^holdfast gather (summary|volumes|everything)( --timeout=[0-9]+)?$') &&
      authorizer.group('holdfast.dev').resource('clusters').check(variables.verb).allowed()
    message: the role holdfast-relay allows only the relay of the `holdfast` command line, in a node's pod
