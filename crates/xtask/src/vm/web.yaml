# One pod that responds with its node's name and its cgroup's memory limit.
apiVersion: apps/v1
kind: Deployment
metadata: { name: web }
spec:
  selector: { matchLabels: { app: web } }
  template:
    metadata: { labels: { app: web } }
    spec:
      containers:
        - name: web
          image: example.local/busybox:1
          command:
            - sh
            - -ec
            - echo $NODE `cat /sys/fs/cgroup/memory.max` > /tmp/index.html; exec httpd -f -h /tmp
          env: [{ name: NODE, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }]
          resources: { limits: { memory: 32Mi } }
---
apiVersion: v1
kind: Service
metadata: { name: web }
spec:
  type: NodePort
  selector: { app: web }
  ports: [{ port: 80, nodePort: 30080 }]
