apiVersion: apps/v1
kind: Deployment
metadata: { name: sleepers }
spec:
  replicas: PODS
  selector: { matchLabels: { app: sleepers } }
  template:
    metadata: { labels: { app: sleepers } }
    spec:
      nodeSelector: { kubernetes.io/hostname: node-1 }
      containers: [{ name: main, image: IMAGE, command: [sleep, "99999"] }]
