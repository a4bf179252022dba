apiVersion: apps/v1
kind: StatefulSet
metadata: { name: postgres }
spec:
  replicas: 1
  # Scaling this set to zero deletes its claim, and so does a copy of the claim with the old owner's UID.
  persistentVolumeClaimRetentionPolicy: { whenScaled: Delete, whenDeleted: Delete }
  selector: { matchLabels: { app: postgres } }
  template:
    metadata: { labels: { app: postgres } }
    spec:
      containers:
        - name: postgres
          image: postgres:17
          env: [{ name: PGDATA, value: /data/postgres }]
          readinessProbe:
            exec: { command: [psql, --host=127.0.0.1, --command=select from orders limit 1] }
            periodSeconds: 2
            timeoutSeconds: 10
          volumeMounts: [{ name: data, mountPath: /data }]
          {{ include "security" . }}
        # Runs pgbench, and records each order that the database has acknowledged.
        - name: load
          image: postgres:17
          env: [{ name: PGHOST, value: 127.0.0.1 }]
          command:
            - sh
            - -c
            - |
              trap exit INT
              until psql -c 'select from orders limit 1'; do
                pg_isready && ! test -e /data/acknowledged && pgbench -i -s 2 && psql -c 'create table orders (id uuid)'
                sleep 1
              done
              pgbench --no-vacuum --rate 50 --time 9999 &
              while sleep 0.5; do
                psql -qAtc 'insert into orders values (gen_random_uuid()) returning id' >> /data/acknowledged
              done
          volumeMounts: [{ name: data, mountPath: /data }]
          {{ include "security" . }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { storageClassName: local-path, accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Gi } } }
