# PostgreSQL on a local volume that is backed up to another node.
apiVersion: v1
kind: Namespace
metadata: { name: database }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: postgres, namespace: database }
spec:
  selector: { matchLabels: { app: postgres } }
  template:
    metadata: { labels: { app: postgres } }
    spec:
      securityContext: { runAsUser: 999, runAsGroup: 999 }
      containers:
        - name: postgres
          image: postgres:17
          env:
            - { name: PGDATA, value: /data/postgres }
            # Only for this example. A real database takes POSTGRES_PASSWORD from a Secret.
            - { name: POSTGRES_HOST_AUTH_METHOD, value: trust }
          readinessProbe:
            exec: { command: [pg_isready, --host=127.0.0.1] }
            periodSeconds: 1
            timeoutSeconds: 5
          volumeMounts: [{ name: data, mountPath: /data }]
  volumeClaimTemplates:
    - metadata:
        name: data
        annotations:
          local.mesh.dev/backup: peer
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 1Gi } }
