# A server exposed through a LoadBalancer Service.
apiVersion: v1
kind: Namespace
metadata: { name: load-balancer }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: web, namespace: load-balancer }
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
metadata: { name: web, namespace: load-balancer }
spec:
  type: LoadBalancer
  selector: { app: web }
  ports: [{ port: 8090, targetPort: 8080 }]
