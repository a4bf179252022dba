# A server exposed on a port of every node.
apiVersion: v1
kind: Namespace
metadata: { name: node-port }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: web, namespace: node-port }
spec:
  selector: { matchLabels: { app: web } }
  template:
    metadata: { labels: { app: web } }
    spec:
      containers:
        - name: server
          image: busybox:1.36
          command: [sh, -c, "trap exit TERM; mkdir /www; echo hello > /www/index.html; httpd -f -p 8080 -h /www & wait"]
          readinessProbe: { tcpSocket: { port: 8080 }, periodSeconds: 1 }
---
apiVersion: v1
kind: Service
metadata: { name: web, namespace: node-port }
spec:
  type: NodePort
  selector: { app: web }
  ports: [{ port: 80, targetPort: 8080, nodePort: 30090 }]
