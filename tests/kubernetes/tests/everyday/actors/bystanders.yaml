# Objects on which the actors try their permissions. No pod runs, and no volume exists.
apiVersion: v1
kind: PersistentVolume
metadata: {name: e2e-foreign, ownerReferences: [OWNER]}
spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Mi}, storageClassName: e2e-unused, csi: {driver: example.com, volumeHandle: none}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: foreign, annotations: {volume.kubernetes.io/storage-provisioner: example.com}}
spec: {accessModes: [ReadWriteOnce], storageClassName: e2e-foreign, resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: ours}
spec: {accessModes: [ReadWriteOnce], storageClassName: holdfast-single, resources: {requests: {storage: 32Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: stateless}
spec: {schedulerName: none, containers: [{name: main, image: none}]}
---
apiVersion: v1
kind: Pod
metadata: {name: stateful}
spec: {schedulerName: none, containers: [{name: main, image: none}], volumes: [{name: data, persistentVolumeClaim: {claimName: ours}}]}
---
apiVersion: apps/v1
kind: ReplicaSet
metadata: {name: operator}
spec:
  selector: {matchLabels: {app.kubernetes.io/name: operator}}
  template:
    metadata: {labels: {app.kubernetes.io/name: operator}}
    spec: {schedulerName: none, containers: [{name: main, image: none}]}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotContent
metadata: {name: e2e-foreign, ownerReferences: [OWNER]}
spec: {driver: example.com, deletionPolicy: Retain, source: {snapshotHandle: none}, volumeSnapshotRef: {name: none, namespace: default}}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata: {name: foreign}
spec: {source: {volumeSnapshotContentName: none}}
