apiVersion: v1
kind: Node
metadata: { name: open, labels: { rack: a } }
status:
  allocatable: { cpu: "1", memory: 1Gi, pods: "10" }
  conditions: [{ type: Ready, status: "True" }]
---
apiVersion: v1
kind: Node
metadata: { name: cordoned, labels: { rack: b } }
spec: { unschedulable: true }
status:
  allocatable: { cpu: "1", memory: 1Gi, pods: "10" }
  conditions: [{ type: Ready, status: "True" }]
---
apiVersion: v1
kind: Pod
metadata: { name: first, labels: { app: web } }
spec:
  nodeName: open
  containers: [{ name: c, image: mesh.test/unused }]
