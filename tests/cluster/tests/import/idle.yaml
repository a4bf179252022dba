# Workloads without pods, whose templates violate the Pod Security level `restricted`.
apiVersion: batch/v1
kind: CronJob
metadata: { name: rare }
spec:
  schedule: 0 0 29 2 *
  jobTemplate:
    spec:
      template:
        spec: { restartPolicy: Never, containers: [{ name: main, image: "busybox:1.37" }] }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: spare }
spec:
  replicas: 0
  selector: { matchLabels: { app: spare } }
  template:
    metadata: { labels: { app: spare } }
    spec: { containers: [{ name: main, image: "busybox:1.37", volumeMounts: [{ name: data, mountPath: /data }] }] }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Mi } } }
