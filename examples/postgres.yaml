apiVersion: v1
kind: Service
metadata: {name: pg}
spec: {clusterIP: None, selector: {app: pg}, ports: [{port: 5432}]}
---
# Clients connect to this Service. Its address stays the same in a failover, so no cached DNS record delays them.
apiVersion: v1
kind: Service
metadata: {name: pg-rw}
spec: {selector: {app: pg}, ports: [{port: 5432}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: pg}
spec:
  serviceName: pg
  replicas: 1
  selector: {matchLabels: {app: pg}}
  template:
    metadata: {labels: {app: pg}}
    spec:
      terminationGracePeriodSeconds: 30
      securityContext: {runAsUser: 999, runAsGroup: 999, fsGroup: 999, fsGroupChangePolicy: OnRootMismatch}
      containers:
      - name: postgres
        image: postgres:18
        # Both shorten the recovery after a failover (PostgreSQL 15 or later).
        args: [-c, recovery_init_sync_method=syncfs, -c, recovery_prefetch=off]
        env:
        - {name: POSTGRES_PASSWORD, valueFrom: {secretKeyRef: {name: pg, key: password}}}
        # Without a Secret, for a lab: - {name: POSTGRES_HOST_AUTH_METHOD, value: trust}
        readinessProbe: {exec: {command: [pg_isready, -U, postgres]}, periodSeconds: 1}
        volumeMounts: [{name: data, mountPath: /var/lib/postgresql}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      storageClassName: holdfast-replicated
      resources: {requests: {storage: 10Gi}}
