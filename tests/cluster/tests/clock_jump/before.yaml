# Objects that a month would destroy, and a CronJob.
apiVersion: batch/v1
kind: Job
metadata: { name: running }
spec:
  activeDeadlineSeconds: 3600
  template:
    spec:
      activeDeadlineSeconds: 3600
      restartPolicy: Never
      containers: [{ name: main, image: "mesh.test/busybox:1", command: [sleep, "9999"] }]
---
apiVersion: batch/v1
kind: Job
metadata: { name: finished }
spec:
  ttlSecondsAfterFinished: 3600
  template:
    spec:
      restartPolicy: Never
      containers: [{ name: main, image: "mesh.test/busybox:1", command: ["true"] }]
---
apiVersion: batch/v1
kind: CronJob
metadata: { name: tick }
spec:
  schedule: "* * * * *"
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: Never
          containers: [{ name: main, image: "mesh.test/busybox:1", command: ["true"] }]
---
apiVersion: v1
kind: Pod
metadata: { name: resident }
spec:
  nodeName: node-1
  containers: [{ name: main, image: "mesh.test/busybox:1", command: [sleep, "9999"] }]
