# A Deployment, and a HorizontalPodAutoscaler that scales it to at most three pods by CPU usage.
apiVersion: v1
kind: Namespace
metadata: { name: autoscale }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: web, namespace: autoscale }
spec:
  selector: { matchLabels: { app: web } }
  template:
    metadata: { labels: { app: web } }
    spec:
      containers:
        - name: web
          image: busybox:1.36
          # Uses CPU while the file exists.
          command: [sh, -c, "trap exit TERM; while :; do [ -e /tmp/busy ] || sleep 1; done"]
          resources: { requests: { cpu: 100m } }
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: { name: web, namespace: autoscale }
spec:
  scaleTargetRef: { apiVersion: apps/v1, kind: Deployment, name: web }
  maxReplicas: 3
  metrics:
    - type: Resource
      resource: { name: cpu, target: { type: Utilization, averageUtilization: 20 } }
