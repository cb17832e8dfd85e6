apiVersion: groupsnapshot.storage.k8s.io/v1
kind: VolumeGroupSnapshot
metadata: {name: before-upgrade}
spec:
  volumeGroupSnapshotClassName: holdfast
  source:
    selector: {matchLabels: {app: pg}}     # selects claims in this namespace
