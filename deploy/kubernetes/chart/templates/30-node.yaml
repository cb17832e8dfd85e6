apiVersion: v1
kind: ConfigMap
metadata:
  name: holdfast-pools
  namespace: {{ .Release.Namespace }}
  labels: {app.kubernetes.io/name: holdfast}
data:
  pools.toml: |
    {{ .Values.pools | indent 4 | trim }}
---
# The fd store keeps kernel devices open. It has its own pod, so that volumes stay usable while the
# replicator's pod is replaced. To update it, drain the node and then delete the pod.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: holdfast-devices
  namespace: {{ .Release.Namespace }}
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: devices}
spec:
  selector: {matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: devices}}
  updateStrategy: {type: OnDelete}
  template:
    metadata:
      labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: devices}
    spec:
      priorityClassName: system-node-critical
      automountServiceAccountToken: false
      tolerations: [{operator: Exists}]
      containers:
      - name: fd-store
        image: {{ .Values.image }}
        imagePullPolicy: {{ .Values.imagePullPolicy }}
        command: [/usr/bin/fd-store, --socket, {{ .Values.directory }}/fd-store.sock, --grace-seconds, "120"]
        # Needed to detach loop devices and to unmount on the host.
        securityContext: {privileged: true, readOnlyRootFilesystem: true}
        resources: {requests: {cpu: 1m, memory: 8Mi}}
        volumeMounts:
        - {name: directory, mountPath: {{ .Values.directory }}, mountPropagation: Bidirectional}
        - {name: dev, mountPath: /dev}
      volumes:
      - {name: directory, hostPath: {path: {{ .Values.directory }}, type: DirectoryOrCreate}}
      - {name: dev, hostPath: {path: /dev}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: holdfast-node
  namespace: {{ .Release.Namespace }}
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: node}
spec:
  selector: {matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: node}}
  # One node at a time. A node's pod becomes ready only when its replicas are in sync again.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 1}}
  template:
    metadata:
      labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: node}
    spec:
      serviceAccountName: holdfast-node
      priorityClassName: system-node-critical
      # Needed to identify a process that keeps a volume busy.
      hostPID: true
      # Replicas need addresses that outlive a pod and work while the pod network is down.
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      # Storage must keep running on a node regardless of its taints.
      tolerations: [{operator: Exists}]
      terminationGracePeriodSeconds: 30
      initContainers:
      - name: join
        image: {{ .Values.image }}
        imagePullPolicy: {{ .Values.imagePullPolicy }}
        command: [/usr/bin/holdfast-join, --directory, {{ .Values.directory }}]
        env: &node
        - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: HOST_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
        - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        - {name: INITIAL_VOTERS, value: "{{ .Values.initialVoters }}"}
        # Needed to open the pool's device.
        securityContext: {privileged: true, readOnlyRootFilesystem: true}
        resources: {requests: {cpu: 10m, memory: 32Mi}}
        volumeMounts:
        - {name: directory, mountPath: {{ .Values.directory }}}
        - {name: dev, mountPath: /dev}
        - {name: pools, mountPath: /etc/holdfast, readOnly: true}
      containers:
      - name: replicator
        image: {{ .Values.image }}
        imagePullPolicy: {{ .Values.imagePullPolicy }}
        command: [/usr/bin/replicator, --config, {{ .Values.directory }}/replicator.toml, --frontend, {{ .Values.frontend }}, --log, {{ .Values.log }}]
        args:
        - --link-timeout-seconds={{ .Values.timeoutSeconds.link }}
        - --node-timeout-seconds={{ .Values.timeoutSeconds.node }}
        - --disk-timeout-seconds={{ .Values.timeoutSeconds.disk }}
        - --reconnect-timeout-seconds={{ .Values.timeoutSeconds.reconnect }}
        - --io-timeout-seconds={{ .Values.timeoutSeconds.io }}
        # With these, `kubectl exec … -- holdfast cluster status` connects to this node.
        env:
        - {name: HOLDFAST_ENDPOINTS, value: "unix://{{ .Values.directory }}/control.sock"}
        - {name: HOLDFAST_CREDENTIALS, value: "{{ .Values.directory }}/credentials.pem"}
        # Needed for /dev/fuse, loop devices, mounts and io_uring; no smaller set of privileges covers them all.
        securityContext: {privileged: true, readOnlyRootFilesystem: true}
        resources: {requests: {cpu: "{{ .Values.replicator.cpu }}", memory: "{{ .Values.replicator.memory }}"}}
        # A rolling update proceeds only when this node's replicas are in sync. This is not a readinessProbe, because Kubernetes replaces all unready pods at once regardless of maxUnavailable, and pods could be unready just because they wait for another node that stays down.
        startupProbe:
          exec: {command: [/usr/bin/holdfast, --timeout, "4", node, ready]}
          periodSeconds: 2
          timeoutSeconds: 5
          failureThreshold: 1000000
        volumeMounts:
        - {name: directory, mountPath: {{ .Values.directory }}, mountPropagation: Bidirectional}
        - {name: dev, mountPath: /dev}
      - name: csi-node
        image: {{ .Values.image }}
        imagePullPolicy: {{ .Values.imagePullPolicy }}
        # --alpha enables the volume health calls, which kubelet uses from Kubernetes 1.37.
        command: [/usr/bin/csi-node, --alpha=true, --config, {{ .Values.directory }}/csi-node.toml, --endpoint, unix:///csi/csi.sock, --kubelet-dir, {{ .Values.kubeletDirectory }}, --log, {{ .Values.log }}]
        # Needed for mounts that propagate to other pods.
        securityContext: {privileged: true, readOnlyRootFilesystem: true}
        resources: {requests: {cpu: 10m, memory: 32Mi}}
        # The probe also fails while Raft has no quorum, which a restart does not fix. Hence the high threshold: kubelet restarts a container that has run for 10 minutes without back-off.
        livenessProbe:
          httpGet: {host: 127.0.0.1, path: /healthz, port: 7429}
          initialDelaySeconds: 30
          periodSeconds: 10
          timeoutSeconds: 5
          failureThreshold: 63
        volumeMounts:
        - {name: directory, mountPath: {{ .Values.directory }}, mountPropagation: HostToContainer}
        - {name: dev, mountPath: /dev}
        - {name: socket, mountPath: /csi}
        - {name: kubelet, mountPath: {{ .Values.kubeletDirectory }}, mountPropagation: Bidirectional}
        - {name: tmp, mountPath: /tmp}
      - name: registrar
        image: {{ .Values.sidecars.registrar }}
        imagePullPolicy: {{ .Values.imagePullPolicy }}
        args:
        - --csi-address=/csi/csi.sock
        - --kubelet-registration-path={{ .Values.kubeletDirectory }}/plugins/csi.holdfast.dev/csi.sock
        # SELinux does not let an ordinary container connect to a privileged container's socket.
        securityContext: &connects {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}, seLinuxOptions: {type: spc_t}}
        resources: {requests: {cpu: 1m, memory: 16Mi}}
        volumeMounts:
        - {name: socket, mountPath: /csi}
        - {name: registration, mountPath: /registration}
      - name: certificates
        image: {{ .Values.image }}
        imagePullPolicy: {{ .Values.imagePullPolicy }}
        command: [/usr/bin/holdfast-join, --directory, {{ .Values.directory }}, --renew]
        env: *node
        # Runs as root without capabilities, to replace a root-owned file on the host.
        securityContext: *connects
        resources: {requests: {cpu: 1m, memory: 16Mi}}
        volumeMounts:
        - {name: directory, mountPath: {{ .Values.directory }}, mountPropagation: HostToContainer}
      - name: liveness
        image: {{ .Values.sidecars.liveness }}
        imagePullPolicy: {{ .Values.imagePullPolicy }}
        # Listens on the host's loopback address, which only kubelet and local processes can reach.
        args: [--csi-address=/csi/csi.sock, --http-endpoint=127.0.0.1:7429]
        # Connects to the same socket as the registrar.
        securityContext: *connects
        resources: {requests: {cpu: 1m, memory: 16Mi}}
        volumeMounts:
        - {name: socket, mountPath: /csi}
      volumes:
      - {name: directory, hostPath: {path: {{ .Values.directory }}, type: DirectoryOrCreate}}
      - {name: dev, hostPath: {path: /dev}}
      - {name: kubelet, hostPath: {path: {{ .Values.kubeletDirectory }}, type: Directory}}
      - {name: socket, hostPath: {path: {{ .Values.kubeletDirectory }}/plugins/csi.holdfast.dev, type: DirectoryOrCreate}}
      - {name: registration, hostPath: {path: {{ .Values.kubeletDirectory }}/plugins_registry, type: Directory}}
      - {name: pools, configMap: {name: holdfast-pools}}
      - {name: tmp, emptyDir: {}}
