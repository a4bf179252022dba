apiVersion: apps/v1
kind: DaemonSet
metadata: { name: agent }
spec:
  selector: { matchLabels: { app: agent } }
  template:
    metadata: { labels: { app: agent } }
    spec: { containers: [{ {{ include "idle" . }} }] }
---
apiVersion: batch/v1
kind: CronJob
metadata: { name: report }
spec:
  schedule: 0 0 29 2 *
  jobTemplate:
    spec:
      template:
        spec: { restartPolicy: Never, containers: [{ {{ include "idle" . }} }] }
