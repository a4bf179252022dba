# Two Gateways on the same port, each with its own address. Only one has a route.
# A third one forwards a TCP port on the nodes' addresses.
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: { name: own, annotations: { mesh.dev/addresses: dedicated } }
spec: { controllerName: mesh.dev/gateway }
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: { name: serves }
spec: { gatewayClassName: own, listeners: [{ name: http, port: 80, protocol: HTTP }] }
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: { name: empty }
spec: { gatewayClassName: own, listeners: [{ name: http, port: 80, protocol: HTTP }] }
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: { name: web }
spec: { parentRefs: [{ name: serves }], rules: [{ backendRefs: [{ name: web, port: 80 }] }] }
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: { name: shared }
spec: { gatewayClassName: mesh, listeners: [{ name: tcp, port: 5432, protocol: TCP }] }
---
apiVersion: gateway.networking.k8s.io/v1
kind: TCPRoute
metadata: { name: web }
spec: { parentRefs: [{ name: shared }], rules: [{ backendRefs: [{ name: web, port: 80 }] }] }
