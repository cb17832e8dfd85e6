# The Job with which the guide of release 0.4.0 copied a claim whose application was stopped.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: moved}
spec:
  storageClassName: holdfast-replicated
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 6Gi}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: move-data}
spec:
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: move
        image: debian:stable-slim
        # It runs as root, in order to keep the files' owners.
        command: [bash, -euo, pipefail, -c]
        args:
        - |
          cp --archive --remove-destination /old/. /new
          sync --file-system /new
          (cd /old && find . -type f -exec sha256sum {} +) | (cd /new && sha256sum --check --quiet)
        volumeMounts:
        - {name: old, mountPath: /old, readOnly: true}
        - {name: new, mountPath: /new}
      volumes:
      - {name: old, persistentVolumeClaim: {claimName: data-files-0}}
      - {name: new, persistentVolumeClaim: {claimName: moved}}
