apiVersion: apps/v1
kind: StatefulSet
metadata: { name: NAME }
spec:
  selector: { matchLabels: { app: NAME } }
  template:
    metadata: { labels: { app: NAME } }
    spec:
      containers:
        - name: counter
          image: mesh.test/busybox:1
          command:
            - sh
            - -c
            - |
              trap 'echo $n > /data/stopped; exit' TERM
              n=$(cat /data/log | wc -l)
              while true; do n=$((n + 1)); echo $n >> /data/log; echo $n > /data/last; usleep 50000; done
          volumeMounts: [{ name: data, mountPath: /data }]
  volumeClaimTemplates:
    - metadata: { name: data, annotations: { ANNOTATIONS } }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 100Mi } }
