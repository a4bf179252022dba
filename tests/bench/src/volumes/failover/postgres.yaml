# The class gets its failover delay after the baseline was measured. Backups are off, so that only replication counts.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: { name: bench }
provisioner: local.mesh.dev
volumeBindingMode: WaitForFirstConsumer
parameters: { local.mesh.dev/backup: none }
---
apiVersion: v1
kind: Service
metadata: { name: postgres }
spec:
  selector: { app: postgres }
  ports: [{ port: 5432 }]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: postgres }
spec:
  selector: { matchLabels: { app: postgres } }
  template:
    metadata: { labels: { app: postgres } }
    spec:
      securityContext: { runAsUser: 999 }
      containers:
        - name: postgres
          image: mesh.test/databases:1
          env: [{ name: PGDATA, value: /data/postgres }]
          command:
            - sh
            - -c
            - |
              test -e $PGDATA || { initdb --locale=C --no-sync && echo host all all all trust >> $PGDATA/pg_hba.conf; }
              exec postgres -c 'listen_addresses=*'
          volumeMounts: [{ name: data, mountPath: /data }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { storageClassName: bench, accessModes: [ReadWriteOnce], resources: { requests: { storage: 10Gi } } }
