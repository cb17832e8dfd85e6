apiVersion: holdfast.dev/v1alpha1
kind: SnapshotSchedule
metadata: {name: hourly}
spec:
  schedule: "0 * * * *"
  selector: {matchLabels: {app: pg}}
  retention: {keepLast: 24}
  keepAfterDeletion: 7d
