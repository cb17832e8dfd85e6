apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: holdfast-controller
  namespace: {{ .Release.Namespace }}
  labels: {app.kubernetes.io/name: holdfast}
spec:
  # Allows draining one node while another is down.
  maxUnavailable: "50%"
  selector: {matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: controller}}
---
# The controllers publish the CA's fingerprint here. A node whose certificate is from another CA
# requests a new one.
apiVersion: v1
kind: ConfigMap
metadata:
  name: holdfast-ca
  namespace: {{ .Release.Namespace }}
  labels: {app.kubernetes.io/name: holdfast}
---
# The admission webhook, which places new pods near their volumes.
apiVersion: v1
kind: Service
metadata:
  name: holdfast-placement
  namespace: {{ .Release.Namespace }}
  labels: {app.kubernetes.io/name: holdfast}
spec:
  selector: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: controller}
  ports: [{port: 443, targetPort: placement}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: holdfast-placement
  labels: {app.kubernetes.io/name: holdfast}
webhooks:
- name: placement.holdfast.dev
  admissionReviewVersions: [v1]
  sideEffects: None
  # The webhook is optional: without an answer the pod is scheduled as usual.
  failurePolicy: Ignore
  timeoutSeconds: 1
  # Each csi-controller adds its own certificate to caBundle.
  clientConfig:
    service: {name: holdfast-placement, namespace: {{ .Release.Namespace }}}
  rules:
  - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE], scope: Namespaced}
  matchConditions:
  - name: has-a-claim
    expression: has(object.spec.volumes) && object.spec.volumes.exists(volume, has(volume.persistentVolumeClaim))
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: holdfast-controller
  namespace: {{ .Release.Namespace }}
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: controller}
spec:
  replicas: {{ .Values.controllers }}
  selector: {matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: controller}}
  strategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 1, maxSurge: 0}}
  template:
    metadata:
      labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: controller}
    spec:
      serviceAccountName: holdfast-controller
      priorityClassName: holdfast-controller
      securityContext: {runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532, fsGroup: 65532, seccompProfile: {type: RuntimeDefault}}
      # Failover needs a controller on a surviving node, so a pod stays pending until it has a node of its own. Otherwise, on a new cluster, all of them would start on the first node that is ready.
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: DoNotSchedule
        matchLabelKeys: [pod-template-hash]
        labelSelector: {matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: controller}}
      tolerations:
      - {key: node-role.kubernetes.io/control-plane, operator: Exists, effect: NoSchedule}
      volumes:
      - {name: web-certificate, secret: {secretName: holdfast-web, optional: true}}
      containers:
      - name: csi-controller
        image: {{ .Values.image }}
        imagePullPolicy: {{ .Values.imagePullPolicy }}
        command:
        - /usr/bin/csi-controller
        # All containers of a pod share /dev/shm. With an emptyDir, `kubectl drain` would require --delete-emptydir-data.
        - --endpoint=unix:///dev/shm/csi.sock
        - --replicators=$(HOST_IP)
        - --ca-namespace={{ .Release.Namespace }}
        - --failover=on
        - --node-name=$(NODE_NAME)
        - --metrics=0.0.0.0:7427
        - --metrics-scheme={{ .Values.monitoring.scheme }}
        - --placement=0.0.0.0:7430
        - --placement-name=holdfast-placement.{{ .Release.Namespace }}.svc
        # Plain HTTP, only for `kubectl port-forward`.
        - --web=127.0.0.1:7440
        - --web-tls=0.0.0.0:7443
        - --web-certificate=/etc/holdfast-web
        - --log={{ .Values.log }}
        env:
        - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: HOST_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
        # No container of this pod needs access to the host.
        securityContext: &none {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
        resources: {requests: {cpu: 10m, memory: 32Mi}}
        ports: [{name: metrics, containerPort: 7427}, {name: placement, containerPort: 7430}, {name: web, containerPort: 7443}]
        volumeMounts: [{name: web-certificate, mountPath: /etc/holdfast-web, readOnly: true}]
        # The probe also fails while Raft has no quorum, which a restart does not fix. Hence the high threshold: kubelet restarts a container that has run for 10 minutes without back-off.
        livenessProbe:
          exec: {command: [/usr/bin/csi-controller, --probe, --endpoint=unix:///dev/shm/csi.sock]}
          initialDelaySeconds: 30
          periodSeconds: 10
          timeoutSeconds: 5
          failureThreshold: 63
      - name: provisioner
        image: {{ .Values.sidecars.provisioner }}
        imagePullPolicy: {{ .Values.imagePullPolicy }}
        args:
        - --csi-address=/dev/shm/csi.sock
        - --timeout=60s
        # CreateVolume from a snapshot is retried until the volume is populated.
        - --retry-interval-max=30s
        - --feature-gates=Topology=true
        - --extra-create-metadata
        - --leader-election
        - --leader-election-namespace={{ .Release.Namespace }}
        - --enable-capacity
        - --capacity-ownerref-level=2
        env:
        - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        securityContext: *none
        resources: {requests: {cpu: 10m, memory: 32Mi}}
      - name: resizer
        image: {{ .Values.sidecars.resizer }}
        imagePullPolicy: {{ .Values.imagePullPolicy }}
        args:
        - --csi-address=/dev/shm/csi.sock
        - --timeout=60s
        # Limits the back-off between retries, as for the provisioner.
        - --retry-interval-max=30s
        - --leader-election
        - --leader-election-namespace={{ .Release.Namespace }}
        - --handle-volume-inuse-error=false
        securityContext: *none
        resources: {requests: {cpu: 10m, memory: 32Mi}}
      {{- if .Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1" }}
      - name: snapshotter
        image: {{ .Values.sidecars.snapshotter }}
        imagePullPolicy: {{ .Values.imagePullPolicy }}
        args:
        - --csi-address=/dev/shm/csi.sock
        - --timeout=60s
        # Limits the back-off between retries, as for the provisioner.
        - --retry-interval-max=30s
        - --extra-create-metadata
        - --leader-election
        - --leader-election-namespace={{ .Release.Namespace }}
        securityContext: *none
        resources: {requests: {cpu: 10m, memory: 32Mi}}
      {{- end }}
