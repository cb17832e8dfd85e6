apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: holdfast-portworx
  annotations: {storageclass.kubernetes.io/is-default-class: "true"}
provisioner: csi.holdfast.dev
parameters: {repl: "2", priority_io: "high", io_profile: "db", group: "postgres"}
allowVolumeExpansion: true
