apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-web
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
---
{{- include "holdfast.deployment" (list . "web" .Values.controller.replicas) }}
      volumes:
      - {name: web-certificate, secret: {secretName: holdfast-web, optional: true}}
      containers:
      - name: web
        {{- include "holdfast.container" . | nindent 8 }}
        command:
        - /usr/bin/holdfast-controller
        - web
        - --endpoint=unix:///dev/shm/web.sock
        - --replicators=$(HOST_IP)
        - --namespace={{ .Release.Namespace }}
        - --pod-name=$(POD_NAME)
        - --node-name=$(NODE_NAME)
        - --metrics=[::]:7427
        - --metrics-scheme={{ .Values.monitoring.scheme }}
        - --placement=[::]:7430
        {{- if .Values.drainProtection.enabled }}
        - --drain-protection=on
        {{- end }}
        # Plain HTTP, only for `kubectl port-forward`.
        - --web=127.0.0.1:7440
        {{- if .Values.web.host }}
        - --web-behind-proxy=[::]:7480
        {{- end }}
        - --web-tls=[::]:7443
        - --web-certificate=/etc/holdfast-web
        - --log={{ .Values.log }}
        env:
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: HOST_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
        resources: {{ include "holdfast.resources" (list .Values.resources.web 1) }}
        ports:
        - {name: metrics, containerPort: 7427}
        - {name: placement, containerPort: 7430}
        - {name: web, containerPort: 7443}
        {{- if .Values.web.host }}
        - {name: proxied, containerPort: 7480}
        {{- end }}
        volumeMounts: [{name: web-certificate, mountPath: /etc/holdfast-web, readOnly: true}]
        # The Services send no request to a pod that cannot read the cluster for lack of a certificate.
        startupProbe:
          exec: {command: [/usr/bin/holdfast-controller, has-certificate, /dev/shm/web.pem]}
          periodSeconds: 2
          timeoutSeconds: 5
          failureThreshold: 1000000
        # As for the controllers, a restart follows only after 10 minutes.
        livenessProbe:
          exec: {command: [/usr/bin/holdfast-controller, --probe, --endpoint=unix:///dev/shm/web.sock]}
          periodSeconds: 60
          timeoutSeconds: 5
          failureThreshold: 12
---
# The web UI over TLS. It is available once a Secret holdfast-web of type kubernetes.io/tls exists
# (docs/tasks/operate/publish-web-ui.md).
apiVersion: v1
kind: Service
metadata:
  name: holdfast-web
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
spec:
  selector: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: web}
  # Each pod keeps its own history of volume statistics.
  sessionAffinity: ClientIP
  ports:
  - {name: https, port: 443, targetPort: web, appProtocol: https}
  {{- if .Values.web.host }}
  - {name: http, port: 80, targetPort: proxied}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-web
  labels: { {{- include "holdfast.labels" . }}}
rules:
# The placement webhook watches the cluster, warns about pods that cannot fail over, and publishes its certificate.
- {apiGroups: [""], resources: [nodes], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [pods, persistentvolumes], verbs: [list, watch]}
- {apiGroups: [discovery.k8s.io], resources: [endpointslices], resourceNames: [kubernetes], verbs: [list]}
- {apiGroups: [events.k8s.io], resources: [events], verbs: [create]}
- {apiGroups: [admissionregistration.k8s.io], resources: [mutatingwebhookconfigurations], resourceNames: [holdfast-placement], verbs: [get, patch]}
# The diagnosis also reads these.
- {apiGroups: [""], resources: [persistentvolumeclaims, events], verbs: [list]}
- {apiGroups: [storage.k8s.io], resources: [storageclasses], verbs: [list]}
{{- if .Values.backups.enabled }}
- {apiGroups: [holdfast.dev], resources: [backuptargets, backupschedules, backuplistings, backuprestores], verbs: [list]}
{{- end }}
{{- if .Values.snapshots.groups }}
- {apiGroups: [groupsnapshot.storage.k8s.io], resources: [volumegroupsnapshotcontents], verbs: [list]}
{{- end }}
# The API server authenticates and authorizes the users of the web UI.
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
- {kind: ServiceAccount, name: holdfast-web, namespace: {{ .Release.Namespace }}}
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
# Bind this role to users who may also perform actions. The user's own token changes claims and snapshots, and requests
# the certificate for each action.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-operator
  labels: { {{- include "holdfast.labels" . }}}
rules:
- {apiGroups: [holdfast.dev], resources: [clusters], verbs: [view, operate]}
- {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, create, patch]}
- {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots], verbs: [create]}
- {apiGroups: [certificates.k8s.io], resources: [certificatesigningrequests], verbs: [create, get]}
