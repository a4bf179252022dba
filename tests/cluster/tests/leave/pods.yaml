# One server per node, with a disruption budget that initially allows no eviction, and a pod without a controller.
apiVersion: apps/v1
kind: Deployment
metadata: { name: web }
spec:
  replicas: 3
  selector: { matchLabels: { app: web } }
  template:
    metadata: { labels: { app: web } }
    spec:
      terminationGracePeriodSeconds: 1
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: { topologyKey: kubernetes.io/hostname, labelSelector: { matchLabels: { app: web } } }
      containers: [{ name: web, image: "mesh.test/busybox:1", command: [sh, -c, "httpd -f -p 8080 -h /tmp"] }]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: web }
spec:
  minAvailable: 3
  selector: { matchLabels: { app: web } }
---
apiVersion: v1
kind: Pod
metadata: { name: fixed }
spec:
  nodeName: node-3
  terminationGracePeriodSeconds: 1
  containers: [{ name: fixed, image: "mesh.test/busybox:1", command: [sh, -c, "httpd -f -p 8080 -h /tmp"] }]
