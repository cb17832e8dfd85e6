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
# The keeper of kernel devices: a pod of its own, so that volumes stay usable while the replicator's pod
# is replaced. It is updated only when somebody deletes its pod, after the node was drained.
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
      - name: device-holder
        image: {{ .Values.image }}
        imagePullPolicy: {{ .Values.imagePullPolicy }}
        command: [/usr/bin/device-holder, --socket, {{ .Values.directory }}/holder.sock, --grace-seconds, "120"]
        # Frees loop devices, and unmounts on the host: Kubernetes lets only privileged containers do that.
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
  # One node at a time; a node's pod is ready only when the copies on it are in sync again.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 1}}
  template:
    metadata:
      labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: node}
    spec:
      serviceAccountName: holdfast-node
      priorityClassName: system-node-critical
      # To name the process that keeps a volume from leaving the node.
      hostPID: true
      # Copies are reached at addresses that outlive a pod, also while the network of pods is down.
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      # Storage stays where it is, whatever the node is tainted with.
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
        - {name: FOUNDERS, value: "{{ .Values.founders }}"}
        # Opens the pool's device.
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
        # So that `kubectl exec … -- holdfast cluster status` asks this node.
        env:
        - {name: HOLDFAST_ENDPOINTS, value: "unix://{{ .Values.directory }}/control.sock"}
        - {name: HOLDFAST_CREDENTIALS, value: "{{ .Values.directory }}/credentials.pem"}
        # /dev/fuse, loop devices, mounts, io_uring: no smaller set of rights has them all.
        securityContext: {privileged: true, readOnlyRootFilesystem: true}
        resources: {requests: {cpu: "{{ .Values.replicator.cpu }}", memory: "{{ .Values.replicator.memory }}"}}
        # The next node is updated only when this one's copies are in sync. Not a readinessProbe: pods that are not ready, because a
        # copy there waits for a node that does not come up again, would all be replaced at once, whatever maxUnavailable says.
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
        # --alpha: the health calls, which kubelet makes from 1.37 on.
        command: [/usr/bin/csi-node, --alpha=true, --config, {{ .Values.directory }}/csi-node.toml, --endpoint, unix:///csi/csi.sock, --kubelet-dir, {{ .Values.kubeletDirectory }}, --log, {{ .Values.log }}]
        # Mounts that other pods see.
        securityContext: {privileged: true, readOnlyRootFilesystem: true}
        resources: {requests: {cpu: 10m, memory: 32Mi}}
        # Not ready also means that Raft has no majority, which no restart cures. Whoever has run for 10 minutes is
        # restarted at once, not after a pause that grows.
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
        # SELinux lets no ordinary container connect to the socket of a privileged one.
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
        # Root without any capability: it replaces a file of root's on the host.
        securityContext: *connects
        resources: {requests: {cpu: 1m, memory: 16Mi}}
        volumeMounts:
        - {name: directory, mountPath: {{ .Values.directory }}, mountPropagation: HostToContainer}
      - name: liveness
        image: {{ .Values.sidecars.liveness }}
        imagePullPolicy: {{ .Values.imagePullPolicy }}
        # On the host's loopback, where kubelet is and the network is not.
        args: [--csi-address=/csi/csi.sock, --http-endpoint=127.0.0.1:7429]
        # As the registrar: it connects to the same socket.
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
