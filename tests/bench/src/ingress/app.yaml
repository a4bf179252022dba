# The application behind the ingress. The machine's nginx serves in the pod's network namespace.
apiVersion: apps/v1
kind: Deployment
metadata: { name: app }
spec:
  selector: { matchLabels: { app: app } }
  template:
    metadata: { labels: { app: app } }
    spec:
      nodeName: node-1
      containers:
        - { name: app, image: "mesh.test/busybox:1", command: [sleep, "86400"] }
---
apiVersion: v1
kind: Service
metadata: { name: app }
spec:
  selector: { app: app }
  ports: [{ port: 80 }]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: app
  annotations: { nginx.ingress.kubernetes.io/ssl-redirect: "false" }
spec:
  tls: [{ hosts: [app.test], secretName: app }]
  rules:
    - host: app.test
      http:
        paths:
          - { path: /, pathType: Prefix, backend: { service: { name: app, port: { number: 80 } } } }
