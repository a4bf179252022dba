# A server on each node that logs and returns its node's name, and a host-network server behind the strict NAT.
apiVersion: apps/v1
kind: DaemonSet
metadata: { name: peer }
spec:
  selector: { matchLabels: { app: peer } }
  template:
    metadata: { labels: { app: peer } }
    spec:
      containers:
        - name: peer
          image: mesh.test/busybox:1
          # The large file needs many packets of the full MTU.
          command:
            - sh
            - -c
            - mkdir /www; echo "peer on $NODE" | tee /www/index.html; seq 50000 > /www/large; exec httpd -f -p 8080 -h /www
          env: [{ name: NODE, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }]
          readinessProbe: { httpGet: { path: /, port: 8080 }, periodSeconds: 1 }
---
apiVersion: v1
kind: Pod
metadata: { name: host }
spec:
  nodeName: node-4
  hostNetwork: true
  containers:
    - name: host
      image: mesh.test/busybox:1
      command: [sh, -c, "mkdir /www; echo host network > /www/index.html; exec httpd -f -p 8081 -h /www"]
