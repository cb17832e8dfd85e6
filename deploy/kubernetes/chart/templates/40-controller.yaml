apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: holdfast-controller
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
spec:
  # Allows draining one node while another is down.
  maxUnavailable: "50%"
  # Controllers that do not work must not block a drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector: {matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: controller}}
---
# The controllers publish the CA's fingerprint here. A node whose certificate is from another CA
# requests a new one.
apiVersion: v1
kind: ConfigMap
metadata:
  name: holdfast-ca
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
---
# The admission webhook, which places new pods near their volumes.
apiVersion: v1
kind: Service
metadata:
  name: holdfast-placement
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
spec:
  selector: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: controller}
  ports:
  - {name: webhook, port: 443, targetPort: placement}
  {{- if .Values.drainProtection.enabled }}
  # A guard is ready only while it reaches this port. A manifest without drain protection removes the port, so that the guards fail open.
  - {name: guard, port: 7430, targetPort: placement}
  {{- end }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: holdfast-placement
  labels: { {{- include "holdfast.labels" . }}}
webhooks:
- name: placement.holdfast.dev
  admissionReviewVersions: [v1]
  sideEffects: None
  # The webhook is optional: without an answer the pod is scheduled as usual.
  failurePolicy: Ignore
  timeoutSeconds: 1
  # Each holdfast-controller adds its own certificate to caBundle.
  clientConfig:
    service: {name: holdfast-placement, namespace: {{ .Release.Namespace }}}
  rules:
  - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE], scope: Namespaced}
  matchConditions:
  - name: has-a-claim
    expression: has(object.spec.volumes) && object.spec.volumes.exists(volume, has(volume.persistentVolumeClaim))
{{- if .Values.drainProtection.enabled }}
- name: drain.holdfast.dev
  admissionReviewVersions: [v1]
  sideEffects: NoneOnDryRun
  # Without an answer, the guard's PodDisruptionBudget refuses the eviction for as long as any controller runs.
  failurePolicy: Ignore
  timeoutSeconds: 8
  clientConfig:
    service: {name: holdfast-placement, namespace: {{ .Release.Namespace }}, path: /guard-eviction}
  namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: {{ quote .Release.Namespace }}}}
  rules:
  - {apiGroups: [""], apiVersions: [v1], resources: [pods/eviction], operations: [CREATE], scope: Namespaced}
  matchConditions:
  - name: is-a-guard
    expression: request.name.startsWith("holdfast-guard-")
- name: guard.holdfast.dev
  admissionReviewVersions: [v1]
  sideEffects: None
  # If the API server cannot reach the webhook, a guard could never be evicted. So none is created.
  failurePolicy: Fail
  timeoutSeconds: 2
  clientConfig:
    service: {name: holdfast-placement, namespace: {{ .Release.Namespace }}, path: /guard-creation}
  namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: {{ quote .Release.Namespace }}}}
  objectSelector: {matchLabels: {app.kubernetes.io/component: guard}}
  rules:
  - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE], scope: Namespaced}
{{- end }}
{{- if .Values.replaceStork }}
- name: stork.holdfast.dev
  admissionReviewVersions: [v1]
  sideEffects: None
  # A pod's scheduler cannot be changed later. A refused pod is created again, but one that slipped through would stay pending.
  failurePolicy: Fail
  timeoutSeconds: 2
  clientConfig:
    service: {name: holdfast-placement, namespace: {{ .Release.Namespace }}, path: /default-scheduler}
  rules:
  - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE], scope: Namespaced}
  matchConditions:
  - name: names-stork
    expression: has(object.spec.schedulerName) && object.spec.schedulerName == "stork"
{{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: holdfast-controller
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}, app.kubernetes.io/component: controller}
spec:
  replicas: {{ .Values.controller.replicas }}
  selector: {matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: controller}}
  strategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 1, maxSurge: 0}}
  template:
    metadata:
      labels: {{ include "holdfast.podLabels" (list . "controller") }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      serviceAccountName: holdfast-controller
      priorityClassName: {{ .Values.controller.priorityClassName | default "holdfast-controller" }}
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      # A controller needs a replicator on its own node.
      nodeSelector: {{ merge dict (default dict .Values.nodeSelector) (default dict .Values.controller.nodeSelector) | toJson }}
      affinity: {{ toJson .Values.controller.affinity }}
      securityContext: {runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532, fsGroup: 65532, seccompProfile: {type: RuntimeDefault}}
      # Failover needs a controller on a surviving node, so a pod stays pending until it has a node of its own. Otherwise, on a new cluster, all of them would start on the first node that is ready.
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: DoNotSchedule
        matchLabelKeys: [pod-template-hash]
        labelSelector: {matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: controller}}
      tolerations: {{ toJson .Values.controller.tolerations }}
      volumes:
      - {name: web-certificate, secret: {secretName: holdfast-web, optional: true}}
      {{- if .Values.snapshots.metadata }}
      - {name: metadata-certificate, secret: {secretName: holdfast-snapshot-metadata}}
      {{- end }}
      containers:
      - name: controller
        image: {{ include "holdfast.image" . }}
        imagePullPolicy: {{ .Values.image.pullPolicy }}
        terminationMessagePolicy: FallbackToLogsOnError
        command:
        - /usr/bin/holdfast-controller
        # All containers of a pod share /dev/shm. With an emptyDir, `kubectl drain` would require --delete-emptydir-data.
        - --endpoint=unix:///dev/shm/controller.sock
        - --csi-credentials=/dev/shm/csi.pem
        - --replicators=$(HOST_IP)
        - --ca-namespace={{ .Release.Namespace }}
        - --failover=on
        - --backups={{ ternary "on" "off" .Values.backups.enabled }}
        - --node-name=$(NODE_NAME)
        - --metrics=[::]:7427
        - --metrics-scheme={{ .Values.monitoring.scheme }}
        - --placement=[::]:7430
        - --placement-name=holdfast-placement.{{ .Release.Namespace }}.svc
        {{- if .Values.drainProtection.enabled }}
        - --drain-protection=on
        {{- end }}
        # Plain HTTP, only for `kubectl port-forward`.
        - --web=127.0.0.1:7440
        - --web-tls=[::]:7443
        - --web-certificate=/etc/holdfast-web
        - --log={{ .Values.log }}
        env:
        - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: HOST_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
        # No container of this pod needs access to the host.
        securityContext: &none {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
        resources: {{ toJson .Values.resources.controller }}
        ports: [{name: metrics, containerPort: 7427}, {name: placement, containerPort: 7430}, {name: web, containerPort: 7443}]
        volumeMounts: [{name: web-certificate, mountPath: /etc/holdfast-web, readOnly: true}]
        # The probe also fails while Raft has no quorum, which a restart does not fix. Hence the high threshold: kubelet restarts a container that has run for 10 minutes without back-off.
        livenessProbe:
          exec: {command: [/usr/bin/holdfast-controller, --probe, --endpoint=unix:///dev/shm/controller.sock]}
          initialDelaySeconds: 30
          periodSeconds: 10
          timeoutSeconds: 5
          failureThreshold: 63
      - name: csi-controller
        image: {{ include "holdfast.image" . }}
        imagePullPolicy: {{ .Values.image.pullPolicy }}
        terminationMessagePolicy: FallbackToLogsOnError
        command:
        - /usr/bin/csi-controller
        - --endpoint=unix:///dev/shm/csi.sock
        - --replicators=$(HOST_IP)
        - --controller=unix:///dev/shm/controller.sock
        - --credentials=/dev/shm/csi.pem
        - --log={{ .Values.log }}
        env:
        - {name: HOST_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
        securityContext: *none
        resources: {{ toJson .Values.resources.controllerSidecars }}
        livenessProbe:
          exec: {command: [/usr/bin/csi-controller, --probe, --endpoint=unix:///dev/shm/csi.sock]}
          initialDelaySeconds: 30
          periodSeconds: 10
          timeoutSeconds: 5
          failureThreshold: 63
      - name: provisioner
        image: {{ .Values.sidecars.provisioner.repository }}:{{ .Values.sidecars.provisioner.tag }}
        imagePullPolicy: {{ .Values.image.pullPolicy }}
        args:
        - --csi-address=/dev/shm/csi.sock
        - --timeout=60s
        # A claim should not wait for minutes after the cause of a failure has gone.
        - --retry-interval-max=30s
        - --feature-gates=Topology=true
        - --extra-create-metadata
        - --leader-election
        - --leader-election-namespace={{ .Release.Namespace }}
        - --enable-capacity
        - --capacity-ownerref-level=2
        # Each new volume updates one object per node and class. At the default of one per second, pods of a new class wait for minutes.
        - --kube-api-capacity-qps=20
        - --kube-api-capacity-burst=50
        env:
        - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        securityContext: *none
        resources: {{ toJson .Values.resources.controllerSidecars }}
      - name: resizer
        image: {{ .Values.sidecars.resizer.repository }}:{{ .Values.sidecars.resizer.tag }}
        imagePullPolicy: {{ .Values.image.pullPolicy }}
        args:
        - --csi-address=/dev/shm/csi.sock
        - --timeout=60s
        # Limits the back-off between retries, as for the provisioner.
        - --retry-interval-max=30s
        - --leader-election
        - --leader-election-namespace={{ .Release.Namespace }}
        - --handle-volume-inuse-error=false
        securityContext: *none
        resources: {{ toJson .Values.resources.controllerSidecars }}
      {{- if .Values.snapshots.enabled }}
      - name: snapshotter
        image: {{ .Values.sidecars.snapshotter.repository }}:{{ .Values.sidecars.snapshotter.tag }}
        imagePullPolicy: {{ .Values.image.pullPolicy }}
        args:
        - --csi-address=/dev/shm/csi.sock
        - --timeout=60s
        # Limits the back-off between retries, as for the provisioner.
        - --retry-interval-max=30s
        - --feature-gates=CSIVolumeGroupSnapshot={{ .Values.snapshots.groups }}
        - --extra-create-metadata
        - --leader-election
        - --leader-election-namespace={{ .Release.Namespace }}
        securityContext: *none
        resources: {{ toJson .Values.resources.controllerSidecars }}
      {{- end }}
      {{- if .Values.snapshots.metadata }}
      - name: snapshot-metadata
        image: {{ .Values.sidecars.snapshotMetadata.repository }}:{{ .Values.sidecars.snapshotMetadata.tag }}
        imagePullPolicy: {{ .Values.image.pullPolicy }}
        args:
        - --csi-address=/dev/shm/csi.sock
        - --port=7450
        - --tls-cert=/etc/certificate/tls.crt
        - --tls-key=/etc/certificate/tls.key
        - --http-endpoint=127.0.0.1:7451
        ports: [{name: metadata, containerPort: 7450}]
        volumeMounts: [{name: metadata-certificate, mountPath: /etc/certificate, readOnly: true}]
        securityContext: *none
        resources: {{ toJson .Values.resources.controllerSidecars }}
      {{- end }}
