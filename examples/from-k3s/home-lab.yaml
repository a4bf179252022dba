apiVersion: v1
kind: Namespace
metadata: { name: home }
---
apiVersion: v1
kind: ConfigMap
metadata: { name: coredns-custom, namespace: kube-system }
data:
  home.server: |
    home.arpa:53 {
      hosts {
        192.0.2.7 nas.home.arpa
      }
    }
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: site, namespace: home }
spec:
  storageClassName: local-path
  accessModes: [ReadWriteOnce]
  resources: { requests: { storage: 10Mi } }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: site, namespace: home }
spec:
  selector: { matchLabels: { app: site } }
  template:
    metadata: { labels: { app: site } }
    spec:
      terminationGracePeriodSeconds: 1
      nodeSelector: { node-role.kubernetes.io/control-plane: "true" }
      volumes: [{ name: www, persistentVolumeClaim: { claimName: site } }]
      containers:
        - name: site
          image: busybox:1.36
          command: [sh, -c, "echo welcome home > /www/index.html; exec httpd -f -p 8080 -h /www"]
          env: [{ name: NODE, valueFrom: { fieldRef: { fieldPath: status.hostIP } } }]
          volumeMounts: [{ name: www, mountPath: /www }]
          readinessProbe: { httpGet: { path: /, port: 8080 }, periodSeconds: 1 }
---
apiVersion: v1
kind: Service
metadata: { name: site, namespace: home }
spec:
  selector: { app: site }
  ports: [{ port: 80, targetPort: 8080 }]
---
apiVersion: v1
kind: Secret
metadata: { name: users, namespace: home }
stringData:
  # The output of `htpasswd -nbs ann secret`.
  auth: "ann:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ="
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: site
  namespace: home
  annotations:
    traefik.ingress.kubernetes.io/router.entrypoints: web
    nginx.ingress.kubernetes.io/auth-type: basic
    nginx.ingress.kubernetes.io/auth-secret: users
spec:
  ingressClassName: traefik
  rules:
    - host: home.example
      http:
        paths:
          - { path: /, pathType: Prefix, backend: { service: { name: site, port: { number: 80 } } } }
