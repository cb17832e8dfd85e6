apiVersion: holdfast.dev/v1alpha1
kind: BackupTarget
metadata: {name: offsite}
spec:
  url: s3:https://s3.example.org/backups/home
  secretName: offsite
---
apiVersion: holdfast.dev/v1alpha1
kind: BackupSchedule
metadata: {name: nightly}
spec:
  target: offsite
  schedule: "30 2 * * *"
  timeZone: Europe/Berlin
  selector: {matchLabels: {app: pg}}
  retention: {keepLast: 7, keepWithin: 30d}
