apiVersion: apps/v1
kind: StatefulSet
metadata: { name: a }
spec:
  selector: { matchLabels: { app: a } }
  template:
    metadata: { labels: { app: a } }
    spec:
      containers:
        - name: journal
          image: mesh.test/busybox:1
          command:
            - sh
            - -c
            - |
              trap exit TERM
              n=$(cat /data/log | wc -l)
              mkdir -p /tmp
              echo $(($(cat /wal/log | wc -l) - n)) > /tmp/lag
              while true; do n=$((n + 1)); echo $n >> /wal/log; echo $n >> /data/log; usleep 20000; done
          volumeMounts: [{ name: data, mountPath: /data }, { name: wal, mountPath: /wal }]
  volumeClaimTemplates:
    - metadata: { name: data, annotations: { local.mesh.dev/backup: peer } }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 100Mi } }
    - metadata: { name: wal, annotations: { local.mesh.dev/backup: peer } }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 100Mi } }
