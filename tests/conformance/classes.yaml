apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: conformance}
provisioner: csi.holdfast.dev
parameters: {repl: "2", csi.storage.k8s.io/fstype: ext4}
volumeBindingMode: WaitForFirstConsumer
---
apiVersion: storage.k8s.io/v1
kind: VolumeAttributesClass
metadata: {name: conformance}
driverName: csi.holdfast.dev
parameters: {repl: "3"}
