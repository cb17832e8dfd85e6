apiVersion: holdfast.dev/v1alpha1
kind: BackupSource
metadata: {name: pg}
spec: {target: offsite, claim: data-pg-0}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: restored}
spec:
  accessModes: [ReadWriteOnce]
  storageClassName: holdfast-replicated
  resources: {requests: {storage: 10Gi}}
  dataSourceRef: {apiGroup: holdfast.dev, kind: BackupSource, name: pg}
