apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: pg-restored}
spec:
  accessModes: [ReadWriteOnce]
  storageClassName: holdfast-replicated
  resources: {requests: {storage: 10Gi}}     # at least what the snapshot has
  dataSource: {apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: pg-monday}
