apiVersion: holdfast.dev/v1alpha1
kind: BackupSource
metadata: {name: offsite}
spec: {target: offsite}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data-pg-0, labels: {app: pg}}
spec:
  accessModes: [ReadWriteOnce]
  storageClassName: holdfast-replicated
  resources: {requests: {storage: 10Gi}}
  dataSourceRef: {apiGroup: holdfast.dev, kind: BackupSource, name: offsite}
