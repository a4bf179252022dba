# A Deployment to scale, and a client that counts the responding pods.
apiVersion: v1
kind: Namespace
metadata: { name: scale }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: web, namespace: scale }
spec:
  replicas: 1
  selector: { matchLabels: { app: web } }
  template:
    metadata: { labels: { app: web } }
    spec:
      containers:
        - name: server
          image: busybox:1.36
          command: [sh, -c, "trap exit TERM; mkdir /www; hostname > /www/index.html; httpd -f -p 8080 -h /www & wait"]
          readinessProbe: { tcpSocket: { port: 8080 }, periodSeconds: 1 }
---
apiVersion: v1
kind: Service
metadata: { name: web, namespace: scale }
spec:
  selector: { app: web }
  ports: [{ port: 80, targetPort: 8080 }]
---
apiVersion: v1
kind: Pod
metadata: { name: client, namespace: scale }
spec:
  containers: [{ name: client, image: "busybox:1.36", command: [sh, -c, "trap exit TERM; sleep 1000000 & wait"] }]
