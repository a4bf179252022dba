# Three pods with two containers each, behind a Service.
apiVersion: v1
kind: Namespace
metadata: { name: web }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: web, namespace: web }
spec:
  replicas: 3
  selector: { matchLabels: { app: web } }
  template:
    metadata: { labels: { app: web } }
    spec:
      containers:
        - name: server
          image: busybox:1.36
          # PID 1 ignores signals that it has no handler for, so trap SIGTERM to exit promptly.
          command: [sh, -c, "trap exit TERM; mkdir /www; hostname > /www/index.html; httpd -f -p 8080 -h /www & wait"]
          ports: [{ name: http, containerPort: 8080 }]
          readinessProbe: { httpGet: { path: /, port: http }, periodSeconds: 1 }
        - name: neighbour
          image: busybox:1.36
          # Containers in a pod share a network namespace, so the server is on localhost.
          command: [sh, -c, "trap exit TERM; until wget -q -O - http://localhost:8080; do sleep 1; done; sleep 1000000 & wait"]
---
apiVersion: v1
kind: Service
metadata: { name: web, namespace: web }
spec:
  selector: { app: web }
  ports: [{ port: 80, targetPort: http }]
