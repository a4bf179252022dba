# A pod that echoes its input, on the node that will lose the leader.
apiVersion: v1
kind: Pod
metadata: { name: echo, labels: { app: echo } }
spec:
  nodeName: node-4
  terminationGracePeriodSeconds: 0
  containers:
    - name: echo
      image: mesh.test/busybox:1
      command: [busybox, nc, -ll, -p, "8080", -e, cat]
---
apiVersion: v1
kind: Service
metadata: { name: echo }
spec:
  type: NodePort
  selector: { app: echo }
  ports: [{ port: 80, targetPort: 8080, nodePort: 30114 }]
