# Traefik with the providers, ports, Service and class that its chart configures by default.
apiVersion: v1
kind: ServiceAccount
metadata: { name: traefik }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: { name: traefik }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin }
subjects: [{ kind: ServiceAccount, name: traefik, namespace: kube-system }]
---
apiVersion: v1
kind: Service
metadata: { name: traefik, labels: { app.kubernetes.io/name: traefik } }
spec:
  type: LoadBalancer
  selector: { app: traefik }
  ports: [{ name: http, port: 80 }, { name: https, port: 443 }]
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: traefik }
spec:
  selector: { matchLabels: { app: traefik } }
  template:
    metadata: { labels: { app: traefik } }
    spec:
      serviceAccountName: traefik
      nodeSelector: { kubernetes.io/hostname: node-1 }
      containers:
        - name: traefik
          image: mesh.test/traefik:v3.7.1
          args:
            - --entrypoints.web.address=:80
            - --entrypoints.websecure.address=:443
            - --entrypoints.websecure.http.tls
            - --providers.kubernetescrd
            - --providers.kubernetesingress.ingressendpoint.publishedservice=kube-system/traefik
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: { name: traefik, annotations: { ingressclass.kubernetes.io/is-default-class: "true" } }
spec: { controller: traefik.io/ingress-controller }
