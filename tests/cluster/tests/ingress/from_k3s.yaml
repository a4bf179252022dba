# Applied from a node's directory of manifests.
apiVersion: v1
kind: Service
metadata: { name: alias, namespace: a }
spec: { type: ExternalName, externalName: web.a.svc.cluster.local, ports: [{ port: 80 }] }
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: alias
  namespace: a
  annotations: { nginx.ingress.kubernetes.io/proxy-connect-timeout: "1" }
spec:
  ingressClassName: traefik
  rules:
    - host: alias.test
      http: { paths: [{ path: /, pathType: Prefix, backend: { service: { name: alias, port: { number: 80 } } } }] }
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: private
  namespace: a
  annotations: { nginx.ingress.kubernetes.io/auth-type: basic, nginx.ingress.kubernetes.io/auth-secret: users }
spec:
  ingressClassName: nginx
  rules:
    - host: private.test
      http: { paths: [{ path: /, pathType: Prefix, backend: { service: { name: web, port: { number: 80 } } } }] }
---
apiVersion: v1
kind: ConfigMap
metadata: { name: coredns-custom, namespace: kube-system }
data:
  home.server: |
    home.test:53 {
      hosts {
        192.0.2.7 nas.home.test
      }
    }
