{{- $directory := clean .Values.directory }}
{{- $kubelet := clean .Values.kubeletDirectory }}
{{- $limit := include "holdfast.replicatorLimit" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: holdfast-pools
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
data:
  pools.json: |
    {{ include "holdfast.pools" . }}
---
# The fd store keeps kernel devices open. It has its own pod, so that volumes stay usable while the
# replicator's pod is replaced. While its own pod is replaced, the replicator keeps them.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: holdfast-devices
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}, app.kubernetes.io/component: devices}
spec:
  selector: {matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: devices}}
  # Without maxSurge: a new fd store would take the socket from one that still has the devices.
  updateStrategy: {type: RollingUpdate}
  template:
    metadata:
      labels: {{ include "holdfast.podLabels" (list . "devices") }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "holdfast.nodePod" . | nindent 6 }}
      # Only for OpenShift, which grants privileges to service accounts.
      serviceAccountName: holdfast-node
      automountServiceAccountToken: false
      containers:
      - name: fd-store
        image: {{ include "holdfast.image" . }}
        imagePullPolicy: {{ .Values.image.pullPolicy }}
        terminationMessagePolicy: FallbackToLogsOnError
        command: [/usr/bin/fd-store, --socket, {{ $directory }}/fd-store.sock, --grace-seconds, "120"]
        # Needed to detach loop devices and to unmount on the host.
        securityContext: {privileged: true, readOnlyRootFilesystem: true}
        resources: {{ include "holdfast.resources" (list .Values.resources.fdStore 1) }}
        volumeMounts:
        - {name: directory, mountPath: {{ $directory }}, mountPropagation: Bidirectional}
        - {name: dev, mountPath: /dev}
      volumes:
      - {name: directory, hostPath: {path: {{ $directory }}, type: DirectoryOrCreate}}
      - {name: dev, hostPath: {path: /dev}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: holdfast-node
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}, app.kubernetes.io/component: node}
spec:
  selector: {matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: node}}
  # One node at a time. A node's pod becomes ready only when its replicas are in sync again.
  # With maxSurge, the new pod starts beside the old one, and holdfast-handover lets it take the daemons over.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {{ ternary "{maxSurge: 1, maxUnavailable: 0}" "{maxSurge: 0, maxUnavailable: 1}" .Values.upgrade.overlap }}}
  template:
    metadata:
      labels: {{ include "holdfast.podLabels" (list . "node") }}
      # The checksum restarts the pods when the pools change.
      annotations: {{ merge (dict "checksum/pools" (include "holdfast.pools" . | sha256sum)) (default dict .Values.podAnnotations) | toJson }}
    spec:
      serviceAccountName: holdfast-node
      {{- include "holdfast.nodePod" . | nindent 6 }}
      # Needed to identify a process that keeps a volume busy.
      hostPID: true
      # Replicas need addresses that outlive a pod and work while the pod network is down.
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      terminationGracePeriodSeconds: 30
      initContainers:
      - name: join
        image: {{ include "holdfast.image" . }}
        imagePullPolicy: {{ .Values.image.pullPolicy }}
        terminationMessagePolicy: FallbackToLogsOnError
        command: [/usr/bin/holdfast-join, --directory, {{ $directory }}, --kubelet-directory, {{ $kubelet }}, --frontend, {{ .Values.frontend }}]
        args: [--pod-directory, /config{{ if .Values.node.enableIoUring }}, --enable-io-uring{{ end }}]
        env: &node
        - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: HOST_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
        - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        - &pod {name: POD_UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
        {{- if ne (toString .Values.initialVoters) "auto" }}
        - {name: INITIAL_VOTERS, value: {{ quote .Values.initialVoters }}}
        {{- end }}
        {{- with .Values.storageNetwork }}
        - {name: STORAGE_NETWORK, value: {{ quote . }}}
        {{- end }}
        # Needed to open the pool's device.
        securityContext: {privileged: true, readOnlyRootFilesystem: true}
        resources: {{ include "holdfast.resources" (list .Values.resources.replicator $limit) }}
        volumeMounts:
        - {name: directory, mountPath: {{ $directory }}}
        - {name: dev, mountPath: /dev}
        - &config {name: config, mountPath: /config}
        - {name: pools, mountPath: /etc/holdfast, readOnly: true}
      containers:
      - name: replicator
        image: {{ include "holdfast.image" . }}
        imagePullPolicy: {{ .Values.image.pullPolicy }}
        terminationMessagePolicy: FallbackToLogsOnError
        command: [/usr/bin/holdfast-handover, replicator, "--", /usr/bin/replicator, --config, /config/replicator.toml, --frontend, {{ .Values.frontend }}, --log, {{ quote .Values.log }}]
        args:
        - --link-timeout-seconds={{ int .Values.timeoutSeconds.link }}
        - --node-timeout-seconds={{ int .Values.timeoutSeconds.node }}
        - --disk-timeout-seconds={{ int .Values.timeoutSeconds.disk }}
        - --reconnect-timeout-seconds={{ int .Values.timeoutSeconds.reconnect }}
        - --io-timeout-seconds={{ int .Values.timeoutSeconds.io }}
        - --rebalance-pools={{ .Values.rebalancing.pools }}
        - --rebalance-locality={{ .Values.rebalancing.locality }}
        - --rebalance-after-seconds={{ int .Values.rebalancing.afterSeconds }}
        {{- if .Values.upgrade.finalize }}
        - --finalize-after-seconds={{ int .Values.upgrade.afterSeconds }}
        {{- end }}
        - --buffer-mib={{ .Values.replicator.bufferMiB }}
        {{- range .Values.replicator.extraArgs }}
        - {{ quote . }}
        {{- end }}
        # With these, `kubectl exec … -- holdfast cluster status` connects to this node, with the node's permissions.
        env:
        - {name: HOLDFAST_ENDPOINTS, value: "unix://{{ $directory }}/control.sock"}
        - {name: HOLDFAST_CREDENTIALS, value: "{{ $directory }}/credentials.pem"}
        # Tells the administrator's `holdfast` that this pod can relay its connections.
        - {name: HOLDFAST_NODE_POD, value: "true"}
        - *pod
        # Needed for /dev/fuse, loop devices, mounts and io_uring; no smaller set of privileges covers them all.
        securityContext: {privileged: true, readOnlyRootFilesystem: true}
        resources: {{ include "holdfast.resources" (list .Values.resources.replicator $limit) }}
        # A rolling update proceeds only when this node's replicas are in sync. This is not a readinessProbe, because Kubernetes replaces all unready pods at once regardless of maxUnavailable, and pods could be unready just because they wait for another node that stays down.
        startupProbe:
          exec: {command: [/usr/bin/holdfast-handover, --probe, replicator, "--", /usr/bin/holdfast, --timeout, "4", node, ready]}
          periodSeconds: 2
          timeoutSeconds: 5
          failureThreshold: 1000000
        volumeMounts:
        - {name: directory, mountPath: {{ $directory }}, mountPropagation: Bidirectional}
        - {name: dev, mountPath: /dev}
        - *config
      - name: csi-node
        image: {{ include "holdfast.image" . }}
        imagePullPolicy: {{ .Values.image.pullPolicy }}
        terminationMessagePolicy: FallbackToLogsOnError
        # --alpha enables the volume health calls, which kubelet uses from Kubernetes 1.37.
        command: [/usr/bin/holdfast-handover, csi-node, "--", /usr/bin/csi-node, --alpha=true, --config, /config/csi-node.toml, --log, {{ quote .Values.log }}]
        args: [--endpoint, unix:///csi/csi.sock, --kubelet-dir, {{ $kubelet }}, --registration-dir, /registration]
        env: [*pod]
        # Needed for mounts that propagate to other pods.
        securityContext: {privileged: true, readOnlyRootFilesystem: true}
        {{- /* It also runs the NFS servers, and filesystem checks, whose memory grows with the volumes. */}}
        resources: {{ include "holdfast.resources" (list .Values.resources.csiNode (mul 2 $limit)) }}
        startupProbe:
          exec: {command: [/usr/bin/holdfast-handover, --probe, csi-node, "--", /usr/bin/csi-node, --probe, --endpoint=unix:///csi/csi.sock]}
          periodSeconds: 2
          timeoutSeconds: 5
          failureThreshold: 1000000
        # The probe also fails while Raft has no quorum, which a restart does not fix. Hence the high threshold: kubelet restarts a container that has run for 10 minutes without back-off.
        livenessProbe:
          exec: {command: [/usr/bin/csi-node, --probe, --endpoint=unix:///csi/csi.sock]}
          initialDelaySeconds: 30
          periodSeconds: 10
          timeoutSeconds: 5
          failureThreshold: 63
        volumeMounts:
        - {name: directory, mountPath: {{ $directory }}, mountPropagation: HostToContainer}
        - {name: dev, mountPath: /dev}
        - {name: socket, mountPath: /csi}
        - {name: kubelet, mountPath: {{ $kubelet }}, mountPropagation: Bidirectional}
        - *config
        - {name: tmp, mountPath: /tmp}
        - {name: registration, mountPath: /registration}
      - name: certificates
        image: {{ include "holdfast.image" . }}
        imagePullPolicy: {{ .Values.image.pullPolicy }}
        terminationMessagePolicy: FallbackToLogsOnError
        command: [/usr/bin/holdfast-join, --directory, {{ $directory }}, --renew]
        env: *node
        # Runs as root without capabilities, to replace a root-owned file on the host.
        securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}, seLinuxOptions: {type: spc_t}}
        resources: {{ include "holdfast.resources" (list .Values.resources.nodeSidecars 1) }}
        volumeMounts:
        - {name: directory, mountPath: {{ $directory }}, mountPropagation: HostToContainer}
      volumes:
      - {name: directory, hostPath: {path: {{ $directory }}, type: DirectoryOrCreate}}
      - {name: dev, hostPath: {path: /dev}}
      # Without a type, so that the join container starts even with a wrong path, and can name the right one.
      - {name: kubelet, hostPath: {path: {{ $kubelet }}}}
      - {name: socket, hostPath: {path: {{ $kubelet }}/plugins/csi.holdfast.dev, type: DirectoryOrCreate}}
      - {name: registration, hostPath: {path: {{ $kubelet }}/plugins_registry}}
      - {name: pools, configMap: {name: holdfast-pools}}
      # In memory, because the node's disk may be full.
      - {name: config, emptyDir: {medium: Memory}}
      - {name: tmp, emptyDir: {}}
