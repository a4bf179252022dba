# A namespace with a quota of two pods, and default requests and limits for its containers.
apiVersion: v1
kind: Namespace
metadata: { name: quota }
---
apiVersion: v1
kind: ResourceQuota
metadata: { name: small, namespace: quota }
spec:
  hard: { pods: "2", requests.cpu: 100m, limits.memory: 64Mi }
---
apiVersion: v1
kind: LimitRange
metadata: { name: usual, namespace: quota }
spec:
  limits:
    - type: Container
      defaultRequest: { cpu: 10m }
      default: { memory: 32Mi }
