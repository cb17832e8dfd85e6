{{- include "holdfast.deployment" (list . "controller" .Values.controller.replicas) }}
      {{- if .Values.snapshots.metadata }}
      volumes:
      - {name: metadata-certificate, secret: {secretName: holdfast-snapshot-metadata-tls}}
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
        - --replicators=$(HOST_IP)
        - --namespace={{ .Release.Namespace }}
        - --backups={{ ternary "on" "off" .Values.backups.enabled }}
        - --node-name=$(NODE_NAME)
        {{- if .Values.drainProtection.enabled }}
        - --drain-protection=on
        {{- end }}
        - --default-class={{ .Values.defaultClass }}
        - --log={{ .Values.log }}
        env:
        - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: HOST_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
        # No container of this pod needs access to the host.
        securityContext: &none {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
        resources: {{ include "holdfast.resources" (list .Values.resources.controller 4) }}
        # A rolling update keeps the old pods until the CA has served a new one.
        startupProbe:
          exec: {command: [/usr/bin/holdfast-controller, has-certificate, /dev/shm/failover.pem]}
          periodSeconds: 2
          timeoutSeconds: 5
          failureThreshold: 1000000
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
        resources: {{ include "holdfast.resources" (list .Values.resources.controllerSidecars 4) }}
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
        resources: {{ include "holdfast.resources" (list .Values.resources.controllerSidecars 4) }}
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
        resources: {{ include "holdfast.resources" (list .Values.resources.controllerSidecars 4) }}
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
        resources: {{ include "holdfast.resources" (list .Values.resources.controllerSidecars 4) }}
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
        resources: {{ include "holdfast.resources" (list .Values.resources.controllerSidecars 4) }}
      {{- end }}
