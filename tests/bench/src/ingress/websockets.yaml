# Routes /socket to the benchmark's own process.
apiVersion: v1
kind: Service
metadata: { name: sockets }
spec:
  ports: [{ name: http, port: 80 }]
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  name: sockets
  labels: { kubernetes.io/service-name: sockets }
addressType: IPv4
ports: [{ name: http, port: PORT }]
endpoints: [{ addresses: [ADDRESS] }]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: sockets
  annotations:
    nginx.ingress.kubernetes.io/ssl-redirect: "false"
    nginx.ingress.kubernetes.io/proxy-read-timeout: "3600"
    nginx.ingress.kubernetes.io/proxy-send-timeout: "3600"
spec:
  rules:
    - host: app.test
      http:
        paths:
          - { path: /socket, pathType: Exact, backend: { service: { name: sockets, port: { number: 80 } } } }
