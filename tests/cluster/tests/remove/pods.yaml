# Servers that may run on any node, and a pod without a controller that is bound to the node that dies.
apiVersion: apps/v1
kind: Deployment
metadata: { name: web }
spec:
  replicas: 2
  selector: { matchLabels: { app: web } }
  template:
    metadata: { labels: { app: web } }
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{ name: web, image: "mesh.test/busybox:1", command: [sh, -c, "httpd -f -p 8080 -h /tmp"] }]
---
apiVersion: v1
kind: Pod
metadata: { name: fixed }
spec:
  nodeName: node-3
  terminationGracePeriodSeconds: 1
  containers: [{ name: fixed, image: "mesh.test/busybox:1", command: [sh, -c, "httpd -f -p 8080 -h /tmp"] }]
