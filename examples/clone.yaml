apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: pg-copy}
spec:
  accessModes: [ReadWriteOnce]
  storageClassName: holdfast-replicated
  resources: {requests: {storage: 10Gi}}
  dataSource: {kind: PersistentVolumeClaim, name: data-pg-0}
