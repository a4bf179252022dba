# Two pods that take both devices of a node, of which one tolerates a taint, and a third that is created later.
apiVersion: resource.k8s.io/v1
kind: ResourceClaimTemplate
metadata: { name: strict, labels: { stage: first } }
spec:
  spec:
    devices:
      requests: [{ name: gpu, exactly: { deviceClassName: gpu.example.com } }]
---
apiVersion: resource.k8s.io/v1
kind: ResourceClaimTemplate
metadata: { name: tolerant, labels: { stage: first } }
spec:
  spec:
    devices:
      requests:
        - name: gpu
          exactly:
            deviceClassName: gpu.example.com
            tolerations: [{ key: example.com/maintenance, operator: Exists, effect: NoExecute }]
---
apiVersion: v1
kind: Pod
metadata: { name: evicted, labels: { stage: first } }
spec:
  terminationGracePeriodSeconds: 1
  containers:
    - name: c
      image: mesh.test/busybox:1
      command: [sleep, "3600"]
      resources: { claims: [{ name: gpu }] }
  resourceClaims: [{ name: gpu, resourceClaimTemplateName: strict }]
---
apiVersion: v1
kind: Pod
metadata: { name: tolerant, labels: { stage: first } }
spec:
  terminationGracePeriodSeconds: 1
  containers:
    - name: c
      image: mesh.test/busybox:1
      command: [sleep, "3600"]
      resources: { claims: [{ name: gpu }] }
  resourceClaims: [{ name: gpu, resourceClaimTemplateName: tolerant }]
---
apiVersion: v1
kind: Pod
metadata: { name: blocked, labels: { stage: second } }
spec:
  terminationGracePeriodSeconds: 1
  containers:
    - name: c
      image: mesh.test/busybox:1
      command: [sleep, "3600"]
      resources: { claims: [{ name: gpu }] }
  resourceClaims: [{ name: gpu, resourceClaimTemplateName: strict }]
