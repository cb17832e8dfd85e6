apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata: {name: pg-monday}
spec:
  volumeSnapshotClassName: holdfast
  source: {persistentVolumeClaimName: data-pg-0}
