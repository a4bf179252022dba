# A site exposed by host name on port 80 of every node.
apiVersion: v1
kind: Namespace
metadata: { name: ingress }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: site, namespace: ingress }
spec:
  replicas: 2
  selector: { matchLabels: { app: site } }
  template:
    metadata: { labels: { app: site } }
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: site
          image: busybox:1.36
          command: [sh, -c, "mkdir /www; echo welcome > /www/index.html; exec httpd -f -p 8080 -h /www"]
          env: [{ name: NODE, valueFrom: { fieldRef: { fieldPath: status.hostIP } } }]
          ports: [{ name: http, containerPort: 8080 }]
          readinessProbe: { httpGet: { path: /, port: http }, periodSeconds: 1 }
---
apiVersion: v1
kind: Service
metadata: { name: site, namespace: ingress }
spec:
  selector: { app: site }
  ports: [{ name: http, port: 80, targetPort: http }]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: { name: site, namespace: ingress }
spec:
  ingressClassName: mesh
  rules:
    - host: site.example
      http:
        paths:
          - { path: /, pathType: Prefix, backend: { service: { name: site, port: { name: http } } } }
