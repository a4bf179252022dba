apiVersion: v1
kind: Pod
metadata: { name: second, labels: { app: web } }
spec:
  topologySpreadConstraints:
    - { maxSkew: 1, topologyKey: rack, whenUnsatisfiable: DoNotSchedule, labelSelector: { matchLabels: { app: web } } }
  containers: [{ name: c, image: mesh.test/unused }]
