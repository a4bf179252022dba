# A server on node-2 that sends each client a line every second, behind two load balancers and the ingress.
apiVersion: v1
kind: Pod
metadata: { name: feed, labels: { app: feed } }
spec:
  nodeName: node-2
  containers:
    - name: feed
      image: mesh.test/busybox:1
      command: [nc, -ll, -p, "8080", -e, sh, -c]
      args:
        - |
          read method path version
          case $path in
            /socket) printf 'HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n' ;;
            *) printf 'HTTP/1.1 200 OK\r\n\r\n' ;;
          esac
          while echo update; do sleep 1; done
---
apiVersion: v1
kind: Service
metadata: { name: feed }
spec:
  type: LoadBalancer
  ipFamilyPolicy: RequireDualStack
  selector: { app: feed }
  ports: [{ port: 80, targetPort: 8080, nodePort: 30080 }]
---
apiVersion: v1
kind: Service
metadata: { name: local }
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  selector: { app: feed }
  ports: [{ port: 80, targetPort: 8080 }]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: { name: feed }
spec:
  rules:
    - host: feed.test
      http:
        paths: [{ path: /, pathType: Prefix, backend: { service: { name: feed, port: { number: 80 } } } }]
