# The workload for `cargo xtask bench --only rest`: 50 pods on one node, using a sample of each node feature.
apiVersion: v1
kind: Namespace
metadata: { name: rest }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: a, namespace: rest }
spec:
  replicas: 10
  selector: { matchLabels: { app: a } }
  template:
    metadata: { labels: { app: a } }
    spec:
      terminationGracePeriodSeconds: 1
      nodeSelector: { kubernetes.io/hostname: node-1 }
      containers:
        - name: site
          image: mesh.test/busybox:1
          command: [sh, -c, "mkdir /www; echo hello > /www/index.html; exec httpd -f -p 8080 -h /www"]
          readinessProbe: { httpGet: { path: /, port: 8080 } }
---
apiVersion: v1
kind: Service
metadata: { name: a, namespace: rest }
spec: { selector: { app: a }, type: LoadBalancer, ports: [{ name: http, port: 8000, targetPort: 8080 }] }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: b, namespace: rest }
spec:
  replicas: 10
  selector: { matchLabels: { app: b } }
  template:
    metadata: { labels: { app: b } }
    spec:
      terminationGracePeriodSeconds: 1
      nodeSelector: { kubernetes.io/hostname: node-1 }
      containers:
        - name: site
          image: mesh.test/busybox:1
          command: [sh, -c, "mkdir /www; echo hello > /www/index.html; exec httpd -f -p 8080 -h /www"]
          readinessProbe: { httpGet: { path: /, port: 8080 } }
---
apiVersion: v1
kind: Service
metadata: { name: b, namespace: rest }
spec: { selector: { app: b }, type: ClusterIP, ports: [{ name: http, port: 80, targetPort: 8080 }] }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: c, namespace: rest }
spec:
  replicas: 10
  selector: { matchLabels: { app: c } }
  template:
    metadata: { labels: { app: c } }
    spec:
      terminationGracePeriodSeconds: 1
      nodeSelector: { kubernetes.io/hostname: node-1 }
      containers:
        - name: site
          image: mesh.test/busybox:1
          command: [sh, -c, "mkdir /www; echo hello > /www/index.html; exec httpd -f -p 8080 -h /www"]
          readinessProbe: { httpGet: { path: /, port: 8080 } }
---
apiVersion: v1
kind: Service
metadata: { name: c, namespace: rest }
spec: { selector: { app: c }, type: ClusterIP, ports: [{ name: http, port: 80, targetPort: 8080 }] }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: d, namespace: rest }
spec:
  replicas: 10
  selector: { matchLabels: { app: d } }
  template:
    metadata: { labels: { app: d } }
    spec:
      terminationGracePeriodSeconds: 1
      nodeSelector: { kubernetes.io/hostname: node-1 }
      containers:
        - name: site
          image: mesh.test/busybox:1
          command: [sh, -c, "mkdir /www; echo hello > /www/index.html; exec httpd -f -p 8080 -h /www"]
          readinessProbe: { httpGet: { path: /, port: 8080 } }
---
apiVersion: v1
kind: Service
metadata: { name: d, namespace: rest }
spec: { selector: { app: d }, type: ClusterIP, ports: [{ name: http, port: 80, targetPort: 8080 }] }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: e, namespace: rest }
spec:
  replicas: 10
  selector: { matchLabels: { app: e } }
  template:
    metadata: { labels: { app: e } }
    spec:
      terminationGracePeriodSeconds: 1
      nodeSelector: { kubernetes.io/hostname: node-1 }
      containers:
        - name: site
          image: mesh.test/busybox:1
          command: [sh, -c, "mkdir /www; echo hello > /www/index.html; exec httpd -f -p 8080 -h /www"]
          readinessProbe: { httpGet: { path: /, port: 8080 } }
---
apiVersion: v1
kind: Service
metadata: { name: e, namespace: rest }
spec: { selector: { app: e }, type: ClusterIP, ports: [{ name: http, port: 80, targetPort: 8080 }] }
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: some, namespace: rest }
spec:
  podSelector: { matchLabels: { app: b } }
  ingress: [{ from: [{ podSelector: { matchLabels: { app: c } } }], ports: [{ port: 8080 }] }]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: { name: site, namespace: rest }
spec:
  ingressClassName: mesh
  rules: [{ host: site.example, http: { paths: [{ path: /, pathType: Prefix, backend: { service: { name: d, port: { name: http } } } }] } }]
