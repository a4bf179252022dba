apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: data, annotations: { local.mesh.dev/backup: none } }
spec:
  storageClassName: local-failover
  accessModes: [ReadWriteOnce]
  resources: { requests: { storage: 5Gi } }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: writer }
spec:
  selector: { matchLabels: { app: writer } }
  template:
    metadata: { labels: { app: writer } }
    spec:
      volumes: [{ name: data, persistentVolumeClaim: { claimName: data } }]
      containers:
        - name: main
          image: IMAGE
          command: [sleep, "99999"]
          volumeMounts: [{ name: data, mountPath: /data }]
