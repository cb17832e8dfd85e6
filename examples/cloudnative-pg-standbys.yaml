apiVersion: postgresql.cnpg.io/v1
kind: Cluster
metadata: {name: pg}
spec:
  instances: 3
  storage: {storageClass: holdfast-single, size: 10Gi}
  inheritedMetadata:
    annotations: {holdfast.dev/failover: disabled}
  postgresql:
    synchronous: {method: any, number: 1}
