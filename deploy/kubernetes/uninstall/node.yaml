# Removes Holdfast's mounts, devices and files from each node. `holdfast uninstall` applies it after
# Holdfast's own pods are gone, and deletes it when all its pods are ready.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: holdfast-uninstall
  namespace: {{ .Release.Namespace }}
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: uninstall}
spec:
  selector: {matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: uninstall}}
  updateStrategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: "100%"}}
  template:
    metadata:
      labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: uninstall}
    spec:
      automountServiceAccountToken: false
      priorityClassName: system-node-critical
      tolerations: [{operator: Exists}]
      terminationGracePeriodSeconds: 1
      initContainers:
      - name: leave
        image: {{ .Values.image }}
        imagePullPolicy: {{ .Values.imagePullPolicy }}
        command:
        - /usr/bin/holdfast-leave
        - --root=/host
        - --directory={{ .Values.directory }}
        - --kubelet={{ .Values.kubeletDirectory }}
        - --wipe={{ .Values.wipe }}
        # Needed to unmount, detach loop devices, and remove files owned by root.
        securityContext: {privileged: true, readOnlyRootFilesystem: true}
        resources: {requests: {cpu: 1m, memory: 16Mi}}
        volumeMounts:
        - {name: root, mountPath: /host, mountPropagation: Bidirectional}
        - {name: dev, mountPath: /dev}
      containers:
      - name: done
        image: {{ .Values.image }}
        imagePullPolicy: {{ .Values.imagePullPolicy }}
        command: [/usr/bin/holdfast-leave, --stay]
        securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
        resources: {requests: {cpu: 1m, memory: 16Mi}}
      volumes:
      - {name: root, hostPath: {path: /}}
      - {name: dev, hostPath: {path: /dev}}
