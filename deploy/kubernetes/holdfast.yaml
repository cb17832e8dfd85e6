# Holdfast, as `holdfast install --generate` prints it. Apply with `kubectl apply -f`.
apiVersion: v1
kind: Namespace
metadata:
  name: holdfast-system
  labels:
    app.kubernetes.io/name: holdfast
    # Storage needs devices and mounts; see the comments at each securityContext.
    pod-security.kubernetes.io/enforce: privileged
---
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.holdfast.dev
  labels: {app.kubernetes.io/name: holdfast}
spec:
  # No VolumeAttachment objects: which node may write is decided by the storage itself, and NodeStage
  # waits for the fence of a lost node. So nothing waits for Kubernetes to detach (6 minutes).
  attachRequired: false
  podInfoOnMount: true
  storageCapacity: true
  # Also for ReadWriteOncePod, and for volumes whose filesystem is Holdfast's choice: ext4, or that of the source.
  fsGroupPolicy: File
  seLinuxMount: true
  volumeLifecycleModes: [Persistent]
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: holdfast-replicated
  labels: {app.kubernetes.io/name: holdfast}
  annotations: {storageclass.kubernetes.io/is-default-class: "true"}
provisioner: csi.holdfast.dev
parameters:
  repl: "2"
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
reclaimPolicy: Delete
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: holdfast-single
  labels: {app.kubernetes.io/name: holdfast}
provisioner: csi.holdfast.dev
parameters:
  repl: "1"
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
reclaimPolicy: Delete
---
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: holdfast-controller
  labels: {app.kubernetes.io/name: holdfast}
value: 1000000000
description: Holdfast's controllers come before what uses their volumes.
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-node
  namespace: holdfast-system
  labels: {app.kubernetes.io/name: holdfast}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-controller
  namespace: holdfast-system
  labels: {app.kubernetes.io/name: holdfast}
---
# What a node needs of Kubernetes: the registry in which nodes agree on numbers and founders, and which authority
# signs. Creation cannot be limited to a name.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-node
  namespace: holdfast-system
  labels: {app.kubernetes.io/name: holdfast}
rules:
- {apiGroups: [""], resources: [configmaps], verbs: [create]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-registry], verbs: [get, update]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-authority], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-node
  namespace: holdfast-system
  labels: {app.kubernetes.io/name: holdfast}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: holdfast-node}
subjects:
- {kind: ServiceAccount, name: holdfast-node, namespace: holdfast-system}
---
# A node asks for its certificate with an object of Kubernetes, into which the API server writes who asks.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-node
  labels: {app.kubernetes.io/name: holdfast}
rules:
- {apiGroups: [certificates.k8s.io], resources: [certificatesigningrequests], verbs: [create, get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-node
  labels: {app.kubernetes.io/name: holdfast}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: holdfast-node}
subjects:
- {kind: ServiceAccount, name: holdfast-node, namespace: holdfast-system}
---
# The controllers sign for nodes, and for nobody else.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-authority
  labels: {app.kubernetes.io/name: holdfast}
rules:
- {apiGroups: [certificates.k8s.io], resources: [certificatesigningrequests], verbs: [get, list, watch]}
- {apiGroups: [certificates.k8s.io], resources: [certificatesigningrequests/approval, certificatesigningrequests/status], verbs: [patch]}
- {apiGroups: [certificates.k8s.io], resources: [signers], resourceNames: [holdfast.dev/node], verbs: [approve, sign]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-authority
  labels: {app.kubernetes.io/name: holdfast}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: holdfast-authority}
subjects:
- {kind: ServiceAccount, name: holdfast-controller, namespace: holdfast-system}
---
# The failover controller: sees nodes, pods and volumes, taints nodes, deletes pods of lost nodes, tells
# about it, and has the API server trust it when that asks where new pods belong.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-failover
  labels: {app.kubernetes.io/name: holdfast}
rules:
- {apiGroups: [""], resources: [nodes], verbs: [get, list, watch, patch]}
- {apiGroups: [""], resources: [pods], verbs: [list, delete]}
- {apiGroups: [""], resources: [persistentvolumes], verbs: [list, watch, patch]}
# The health of their volumes.
- {apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [patch]}
- {apiGroups: [events.k8s.io], resources: [events], verbs: [create]}
- {apiGroups: [admissionregistration.k8s.io], resources: [mutatingwebhookconfigurations], resourceNames: [holdfast-placement], verbs: [get, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-failover
  labels: {app.kubernetes.io/name: holdfast}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: holdfast-failover}
subjects:
- {kind: ServiceAccount, name: holdfast-controller, namespace: holdfast-system}
---
# csi-provisioner and csi-resizer, as their own documents list it for drivers without attachment.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-provisioner
  labels: {app.kubernetes.io/name: holdfast}
rules:
- {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, patch, delete]}
- {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch, update, patch]}
- {apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [update, patch]}
- {apiGroups: [""], resources: [pods, nodes], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [events], verbs: [list, watch, create, update, patch]}
- {apiGroups: [storage.k8s.io], resources: [storageclasses, csinodes, volumeattributesclasses], verbs: [get, list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-provisioner
  labels: {app.kubernetes.io/name: holdfast}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: holdfast-provisioner}
subjects:
- {kind: ServiceAccount, name: holdfast-controller, namespace: holdfast-system}
---
# Within the namespace: the sidecars elect leaders, and csi-provisioner publishes capacity, owned by the
# Deployment of its pod. The authority's key is in a Secret, Prometheus' certificate in another, and the registry names the
# cluster. Creation cannot be limited to a name.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-controller
  namespace: holdfast-system
  labels: {app.kubernetes.io/name: holdfast}
rules:
- {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, list, watch, create, update, patch, delete]}
- {apiGroups: [storage.k8s.io], resources: [csistoragecapacities], verbs: [get, list, watch, create, update, patch, delete]}
- {apiGroups: [""], resources: [pods], verbs: [get]}
- {apiGroups: [apps], resources: [replicasets], verbs: [get]}
- {apiGroups: [""], resources: [secrets], verbs: [create]}
- {apiGroups: [""], resources: [secrets], resourceNames: [holdfast-authority, holdfast-metrics], verbs: [get, update]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-registry], verbs: [get]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-authority], verbs: [get, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-controller
  namespace: holdfast-system
  labels: {app.kubernetes.io/name: holdfast}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: holdfast-controller}
subjects:
- {kind: ServiceAccount, name: holdfast-controller, namespace: holdfast-system}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: holdfast-pools
  namespace: holdfast-system
  labels: {app.kubernetes.io/name: holdfast}
data:
  pools.toml: |
    [default]
    file = "/var/lib/holdfast/pool"
    size = "20GiB"
---
# The keeper of kernel devices: a pod of its own, so that volumes stay usable while the replicator's pod
# is replaced. It is updated only when somebody deletes its pod, after the node was drained.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: holdfast-devices
  namespace: holdfast-system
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
        image: localhost/holdfast:0.1.0
        imagePullPolicy: IfNotPresent
        command: [/usr/bin/device-holder, --socket, /var/lib/holdfast/holder.sock, --grace-seconds, "120"]
        # Frees loop devices, and unmounts on the host: Kubernetes lets only privileged containers do that.
        securityContext: {privileged: true, readOnlyRootFilesystem: true}
        resources: {requests: {cpu: 1m, memory: 8Mi}}
        volumeMounts:
        - {name: directory, mountPath: /var/lib/holdfast, mountPropagation: Bidirectional}
        - {name: dev, mountPath: /dev}
      volumes:
      - {name: directory, hostPath: {path: /var/lib/holdfast, type: DirectoryOrCreate}}
      - {name: dev, hostPath: {path: /dev}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: holdfast-node
  namespace: holdfast-system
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
        image: localhost/holdfast:0.1.0
        imagePullPolicy: IfNotPresent
        command: [/usr/bin/holdfast-join, --directory, /var/lib/holdfast]
        env: &node
        - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: HOST_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
        - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        - {name: FOUNDERS, value: "3"}
        # Opens the pool's device.
        securityContext: {privileged: true, readOnlyRootFilesystem: true}
        resources: {requests: {cpu: 10m, memory: 32Mi}}
        volumeMounts:
        - {name: directory, mountPath: /var/lib/holdfast}
        - {name: dev, mountPath: /dev}
        - {name: pools, mountPath: /etc/holdfast, readOnly: true}
      containers:
      - name: replicator
        image: localhost/holdfast:0.1.0
        imagePullPolicy: IfNotPresent
        command: [/usr/bin/replicator, --config, /var/lib/holdfast/replicator.toml, --frontend, auto, --log, info]
        # So that `kubectl exec … -- holdfast cluster status` asks this node.
        env:
        - {name: HOLDFAST_ENDPOINTS, value: "unix:///var/lib/holdfast/control.sock"}
        - {name: HOLDFAST_CREDENTIALS, value: "/var/lib/holdfast/credentials.pem"}
        # /dev/fuse, loop devices, mounts, io_uring: no smaller set of rights has them all.
        securityContext: {privileged: true, readOnlyRootFilesystem: true}
        resources: {requests: {cpu: "500m", memory: "256Mi"}}
        # The next node is updated only when this one's copies are in sync. Not a readinessProbe: pods that are not ready, because a
        # copy there waits for a node that does not come up again, would all be replaced at once, whatever maxUnavailable says.
        startupProbe:
          exec: {command: [/usr/bin/holdfast, --timeout, "4", node, ready]}
          periodSeconds: 2
          timeoutSeconds: 5
          failureThreshold: 1000000
        volumeMounts:
        - {name: directory, mountPath: /var/lib/holdfast, mountPropagation: Bidirectional}
        - {name: dev, mountPath: /dev}
      - name: csi-node
        image: localhost/holdfast:0.1.0
        imagePullPolicy: IfNotPresent
        # --alpha: the health calls, which kubelet makes from 1.37 on.
        command: [/usr/bin/csi-node, --alpha=true, --config, /var/lib/holdfast/csi-node.toml, --endpoint, unix:///csi/csi.sock, --kubelet-dir, /var/lib/kubelet, --log, info]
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
        - {name: directory, mountPath: /var/lib/holdfast, mountPropagation: HostToContainer}
        - {name: dev, mountPath: /dev}
        - {name: socket, mountPath: /csi}
        - {name: kubelet, mountPath: /var/lib/kubelet, mountPropagation: Bidirectional}
        - {name: tmp, mountPath: /tmp}
      - name: registrar
        image: registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.17.0
        imagePullPolicy: IfNotPresent
        args:
        - --csi-address=/csi/csi.sock
        - --kubelet-registration-path=/var/lib/kubelet/plugins/csi.holdfast.dev/csi.sock
        # SELinux lets no ordinary container connect to the socket of a privileged one.
        securityContext: &connects {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}, seLinuxOptions: {type: spc_t}}
        resources: {requests: {cpu: 1m, memory: 16Mi}}
        volumeMounts:
        - {name: socket, mountPath: /csi}
        - {name: registration, mountPath: /registration}
      - name: certificates
        image: localhost/holdfast:0.1.0
        imagePullPolicy: IfNotPresent
        command: [/usr/bin/holdfast-join, --directory, /var/lib/holdfast, --renew]
        env: *node
        # Root without any capability: it replaces a file of root's on the host.
        securityContext: *connects
        resources: {requests: {cpu: 1m, memory: 16Mi}}
        volumeMounts:
        - {name: directory, mountPath: /var/lib/holdfast, mountPropagation: HostToContainer}
      - name: liveness
        image: registry.k8s.io/sig-storage/livenessprobe:v2.19.0
        imagePullPolicy: IfNotPresent
        # On the host's loopback, where kubelet is and the network is not.
        args: [--csi-address=/csi/csi.sock, --http-endpoint=127.0.0.1:7429]
        # As the registrar: it connects to the same socket.
        securityContext: *connects
        resources: {requests: {cpu: 1m, memory: 16Mi}}
        volumeMounts:
        - {name: socket, mountPath: /csi}
      volumes:
      - {name: directory, hostPath: {path: /var/lib/holdfast, type: DirectoryOrCreate}}
      - {name: dev, hostPath: {path: /dev}}
      - {name: kubelet, hostPath: {path: /var/lib/kubelet, type: Directory}}
      - {name: socket, hostPath: {path: /var/lib/kubelet/plugins/csi.holdfast.dev, type: DirectoryOrCreate}}
      - {name: registration, hostPath: {path: /var/lib/kubelet/plugins_registry, type: Directory}}
      - {name: pools, configMap: {name: holdfast-pools}}
      - {name: tmp, emptyDir: {}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: holdfast-controller
  namespace: holdfast-system
  labels: {app.kubernetes.io/name: holdfast}
spec:
  # A node may be drained while another one is lost.
  maxUnavailable: "50%"
  selector: {matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: controller}}
---
# The controllers write the fingerprint of their authority here: a node whose certificate is of another one asks for a new one.
apiVersion: v1
kind: ConfigMap
metadata:
  name: holdfast-authority
  namespace: holdfast-system
  labels: {app.kubernetes.io/name: holdfast}
---
# Where the API server asks which nodes suit a new pod with a claim.
apiVersion: v1
kind: Service
metadata:
  name: holdfast-placement
  namespace: holdfast-system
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
  # Nothing depends on it: a pod that nobody was asked about goes where Kubernetes wants it.
  failurePolicy: Ignore
  timeoutSeconds: 1
  # Each csi-controller adds a certificate of its own as caBundle.
  clientConfig:
    service: {name: holdfast-placement, namespace: holdfast-system}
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
  namespace: holdfast-system
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: controller}
spec:
  replicas: 3
  selector: {matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: controller}}
  strategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 1, maxSurge: 0}}
  template:
    metadata:
      labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: controller}
    spec:
      serviceAccountName: holdfast-controller
      priorityClassName: holdfast-controller
      securityContext: {runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532, fsGroup: 65532, seccompProfile: {type: RuntimeDefault}}
      # Whoever moves pods away from a lost node must not be on that node only. So one that has no node of its own waits: on a
      # new cluster all would else be on the node that is ready first.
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
        image: localhost/holdfast:0.1.0
        imagePullPolicy: IfNotPresent
        command:
        - /usr/bin/csi-controller
        # All containers of a pod share /dev/shm. An emptyDir would have `kubectl drain` ask for --delete-emptydir-data.
        - --endpoint=unix:///dev/shm/csi.sock
        - --replicators=$(HOST_IP)
        - --authority=holdfast-system
        - --failover=on
        - --node-name=$(NODE_NAME)
        - --metrics=0.0.0.0:7427
        - --metrics-scheme=https
        - --placement=0.0.0.0:7430
        - --placement-name=holdfast-placement.holdfast-system.svc
        # Without TLS for `kubectl port-forward` only.
        - --web=127.0.0.1:7440
        - --web-tls=0.0.0.0:7443
        - --web-certificate=/etc/holdfast-web
        - --log=info
        env:
        - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: HOST_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
        # No container of this pod needs anything of its host.
        securityContext: &none {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
        resources: {requests: {cpu: 10m, memory: 32Mi}}
        ports: [{name: metrics, containerPort: 7427}, {name: placement, containerPort: 7430}, {name: web, containerPort: 7443}]
        volumeMounts: [{name: web-certificate, mountPath: /etc/holdfast-web, readOnly: true}]
        # Not ready also means that Raft has no majority, which no restart cures. Whoever has run for 10 minutes is
        # restarted at once, not after a pause that grows.
        livenessProbe:
          exec: {command: [/usr/bin/csi-controller, --probe, --endpoint=unix:///dev/shm/csi.sock]}
          initialDelaySeconds: 30
          periodSeconds: 10
          timeoutSeconds: 5
          failureThreshold: 63
      - name: provisioner
        image: registry.k8s.io/sig-storage/csi-provisioner:v6.4.1
        imagePullPolicy: IfNotPresent
        args:
        - --csi-address=/dev/shm/csi.sock
        - --timeout=60s
        # A restore is asked for until it is done.
        - --retry-interval-max=30s
        - --feature-gates=Topology=true
        - --extra-create-metadata
        - --leader-election
        - --leader-election-namespace=holdfast-system
        - --enable-capacity
        - --capacity-ownerref-level=2
        env:
        - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        securityContext: *none
        resources: {requests: {cpu: 10m, memory: 32Mi}}
      - name: resizer
        image: registry.k8s.io/sig-storage/csi-resizer:v2.3.1
        imagePullPolicy: IfNotPresent
        args:
        - --csi-address=/dev/shm/csi.sock
        - --timeout=60s
        # A restore is asked for until it is done.
        - --retry-interval-max=30s
        - --leader-election
        - --leader-election-namespace=holdfast-system
        - --handle-volume-inuse-error=false
        securityContext: *none
        resources: {requests: {cpu: 10m, memory: 32Mi}}
---
# The web page over TLS, which answers once there is a Secret holdfast-web of type kubernetes.io/tls (docs/web.md).
apiVersion: v1
kind: Service
metadata:
  name: holdfast-web
  namespace: holdfast-system
  labels: {app.kubernetes.io/name: holdfast}
spec:
  selector: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: controller}
  # Each controller has measured the volumes for itself.
  sessionAffinity: ClientIP
  ports: [{name: https, port: 443, targetPort: web, appProtocol: https}]
---
# The controllers ask whose a token is, and what that person may do.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-web
  labels: {app.kubernetes.io/name: holdfast}
rules:
- {apiGroups: [authentication.k8s.io], resources: [tokenreviews], verbs: [create]}
- {apiGroups: [authorization.k8s.io], resources: [subjectaccessreviews], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-web
  labels: {app.kubernetes.io/name: holdfast}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: holdfast-web}
subjects:
- {kind: ServiceAccount, name: holdfast-controller, namespace: holdfast-system}
---
# For people, and bound to nobody: may read the page, which names the claims of all namespaces.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-viewer
  labels: {app.kubernetes.io/name: holdfast}
rules:
- {apiGroups: [holdfast.dev], resources: [clusters], verbs: [view]}
---
# Likewise: may also act there. Claims and their snapshots are made and grown with the person's own token.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-operator
  labels: {app.kubernetes.io/name: holdfast}
rules:
- {apiGroups: [holdfast.dev], resources: [clusters], verbs: [view, operate]}
- {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, create, patch]}
- {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots], verbs: [create]}
