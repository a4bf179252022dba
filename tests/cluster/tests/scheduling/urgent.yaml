apiVersion: v1
kind: Pod
metadata: { name: urgent }
spec:
  nodeSelector: { rack: a }
  priorityClassName: system-cluster-critical
  containers: [{ name: c, image: mesh.test/unused, resources: { requests: { cpu: "1" } } }]
