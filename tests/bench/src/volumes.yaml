apiVersion: apps/v1
kind: Deployment
metadata: { name: writer }
spec:
  selector: { matchLabels: { app: writer } }
  template:
    metadata: { labels: { app: writer } }
    spec:
      securityContext: { runAsUser: 999 }
      containers:
        - name: writer
          image: mesh.test/databases:1
          env: [{ name: PGDATA, value: /data/postgres }]
          command: [sh, -c, "trap exit TERM; SCRIPT & wait"]
          volumeMounts: [{ name: data, mountPath: /data }]
      volumes: [{ name: data, persistentVolumeClaim: { claimName: data } }]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: data }
spec:
  accessModes: [ReadWriteOnce]
  resources: { requests: { storage: 10Gi } }
