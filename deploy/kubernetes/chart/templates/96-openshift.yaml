{{- if .Values.securityContextConstraints }}
{{- $account := printf "system:serviceaccount:%s:" .Release.Namespace }}
apiVersion: security.openshift.io/v1
kind: SecurityContextConstraints
metadata:
  name: holdfast-node
  labels: { {{- include "holdfast.labels" . }}}
users: [{{ $account }}holdfast-node]
priority: 0
allowedCapabilities: []
defaultAddCapabilities: []
requiredDropCapabilities: []
allowPrivilegedContainer: true
allowPrivilegeEscalation: true
allowHostDirVolumePlugin: true
allowHostNetwork: true
allowHostPorts: true
allowHostPID: true
allowHostIPC: false
readOnlyRootFilesystem: true
runAsUser: {type: RunAsAny}
seLinuxContext: {type: RunAsAny}
fsGroup: {type: RunAsAny}
supplementalGroups: {type: RunAsAny}
seccompProfiles: ["*"]
volumes: [configMap, emptyDir, hostPath, projected]
---
# As OpenShift's restricted-v2, but with the image's user, and with NFS for the targets of backups. Guards and movers have the
# namespace's default account.
apiVersion: security.openshift.io/v1
kind: SecurityContextConstraints
metadata:
  name: holdfast
  labels: { {{- include "holdfast.labels" . }}}
users: [{{ $account }}holdfast-controller, {{ $account }}holdfast-web, {{ $account }}holdfast-ca, {{ $account }}default]
priority: 0
allowedCapabilities: []
defaultAddCapabilities: []
allowPrivilegedContainer: false
allowPrivilegeEscalation: false
allowHostDirVolumePlugin: false
allowHostNetwork: false
allowHostPorts: false
allowHostPID: false
allowHostIPC: false
readOnlyRootFilesystem: true
requiredDropCapabilities: [ALL]
runAsUser: {type: MustRunAs, uid: 65532}
seLinuxContext: {type: MustRunAs}
fsGroup: {type: MustRunAs, ranges: [{min: 65532, max: 65532}]}
supplementalGroups: {type: RunAsAny}
seccompProfiles: [runtime/default]
volumes: [nfs, persistentVolumeClaim, projected, secret]
{{- end }}
