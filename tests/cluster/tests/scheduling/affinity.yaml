apiVersion: v1
kind: Pod
metadata: { name: follower }
spec:
  affinity:
    podAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: rack
          labelSelector: { matchLabels: { app: web } }
          namespaceSelector: { matchLabels: { team: a } }
  containers: [{ name: c, image: mesh.test/unused }]
