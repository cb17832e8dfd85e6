apiVersion: postgresql.cnpg.io/v1
kind: Cluster
metadata: {name: pg}
spec:
  instances: 1
  storage: {storageClass: holdfast-replicated, size: 10Gi}
  walStorage: {storageClass: holdfast-replicated, size: 10Gi}
  probes:
    startup: {periodSeconds: 1}
    readiness: {periodSeconds: 1, failureThreshold: 30}
  podSecurityContext: {fsGroup: 26, fsGroupChangePolicy: OnRootMismatch}
