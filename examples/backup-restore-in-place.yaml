apiVersion: holdfast.dev/v1alpha1
kind: BackupRestore
metadata: {name: undo}
spec: {target: offsite, claim: default/data-pg-0, into: default/data-pg-0, inPlace: true}
