# Traefik terminates TLS for this route.
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: { name: route }
spec:
  routes: [{ kind: Rule, match: "Host(`route.test`)", services: [{ name: web, port: 80 }] }]
---
# Its certificate also covers one of Mesh's hosts.
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: { name: wildcard }
spec:
  routes:
    - { kind: Rule, match: "Host(`route.home.test`)", services: [{ name: web, port: 80 }] }
    - { kind: Rule, match: "Host(`pods.home.test`)", services: [{ name: web, port: 80 }], middlewares: [{ name: pods }] }
  tls: { secretName: tls }
---
# The test's client is not in the pod network, but Traefik sees it there.
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: { name: pods }
spec:
  ipAllowList: { sourceRange: [10.42.0.0/16] }
