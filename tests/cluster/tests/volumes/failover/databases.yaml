# PostgreSQL and SQLite. Their clients are in the same pod, so that they keep writing on a partitioned node.
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: db }
spec:
  selector: { matchLabels: { app: db } }
  template:
    metadata: { labels: { app: db } }
    spec:
      securityContext: { runAsUser: 999 }
      containers:
        - name: postgres
          image: mesh.test/databases:1
          env: [{ name: PGDATA, value: /data/postgres }]
          # A small log makes checkpoints frequent, so that captures overlap them.
          command:
            - sh
            - -c
            - |
              test -e $PGDATA || initdb --data-checksums --locale=C --wal-segsize=1 --no-sync
              exec postgres -c max_wal_size=4MB -c min_wal_size=2MB
          volumeMounts: [{ name: data, mountPath: /data }]
        - name: client
          image: mesh.test/databases:1
          env:
            - { name: PGHOST, value: 127.0.0.1 }
            - { name: NODE, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
          command:
            - sh
            - -c
            - |
              until pg_isready; do usleep 500000; done
              test -s /ledger || pgbench --initialize
              pgbench --no-vacuum --rate=10 --time=1000000 &
              exec write-ledger psql -qAt -vON_ERROR_STOP=1
          volumeMounts: [{ name: postgres-ledger, mountPath: /ledger }]
        - name: sqlite
          image: mesh.test/databases:1
          env: [{ name: NODE, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }]
          command: [sh, -c, "sqlite3 /data/db 'PRAGMA journal_mode=WAL' && exec write-ledger sqlite3 -bail /data/db"]
          volumeMounts: [{ name: sqlite, mountPath: /data }, { name: sqlite-ledger, mountPath: /ledger }]
      volumes:
        - { name: postgres-ledger, hostPath: { path: LEDGERS/postgres, type: File } }
        - { name: sqlite-ledger, hostPath: { path: LEDGERS/sqlite, type: File } }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { storageClassName: local-failover, accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Gi } } }
    - metadata: { name: sqlite }
      spec: { storageClassName: local-failover, accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Gi } } }
