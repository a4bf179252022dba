apiVersion: v1
kind: Namespace
metadata: { name: NAME }
---
apiVersion: v1
kind: Service
metadata: { name: NAME, namespace: NAME }
spec: { selector: { app: NAME }, ports: [{ port: 80 }] }
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: { name: NAME, namespace: NAME }
spec:
  rules:
    - host: NAME.example.com
      http:
        paths:
          - { path: /, pathType: Prefix, backend: { service: { name: NAME, port: { number: 80 } } } }
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: NAME, namespace: NAME }
spec: { podSelector: { matchLabels: { app: NAME } }, ingress: [{ ports: [{ port: 80 }] }] }
---
apiVersion: v1
kind: Secret
metadata: { name: NAME, namespace: NAME }
stringData: { password: NAME }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: NAME, namespace: NAME }
spec:
  replicas: 3
  selector: { matchLabels: { app: NAME } }
  template:
    metadata: { labels: { app: NAME } }
    spec:
      terminationGracePeriodSeconds: 1
      volumes: [{ name: secret, secret: { secretName: NAME } }]
      containers:
        - name: main
          image: IMAGE
          command: [sh, -c, "trap exit TERM; echo NAME; sleep 999 & wait"]
          volumeMounts: [{ name: secret, mountPath: /secret }]
