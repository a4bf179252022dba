# A StatefulSet whose pod keeps its name and its volume when it is replaced.
apiVersion: v1
kind: Namespace
metadata: { name: storage }
---
apiVersion: v1
kind: Service
metadata: { name: notes, namespace: storage }
spec:
  clusterIP: None
  selector: { app: notes }
  ports: [{ port: 80 }]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: notes, namespace: storage }
spec:
  serviceName: notes
  replicas: 1
  selector: { matchLabels: { app: notes } }
  # Delete the claims and their volumes with the StatefulSet. By default they are retained.
  persistentVolumeClaimRetentionPolicy: { whenDeleted: Delete }
  template:
    metadata: { labels: { app: notes } }
    spec:
      containers:
        - name: notes
          image: busybox:1.36
          command: [sh, -c, "trap exit TERM; sleep 1000000 & wait"]
          volumeMounts: [{ name: data, mountPath: /data }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 1Gi } }
