# An idle client pod, and Services for it to resolve.
apiVersion: v1
kind: Namespace
metadata: { name: dns }
---
apiVersion: v1
kind: Pod
metadata: { name: client, namespace: dns, labels: { app: client } }
spec:
  containers:
    - name: client
      image: busybox:1.36
      command: [sh, -c, "trap exit TERM; sleep 1000000 & wait"]
---
apiVersion: v1
kind: Service
metadata: { name: plain, namespace: dns }
spec:
  clusterIP: 10.43.100.100
  selector: { app: client }
  ports: [{ name: http, port: 80 }]
---
apiVersion: v1
kind: Service
metadata: { name: headless, namespace: dns }
spec:
  clusterIP: None
  selector: { app: client }
