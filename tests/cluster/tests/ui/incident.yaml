# The objects for incident.py: a workload that logs on every node, two that fail, a broken route and a CronJob.
apiVersion: v1
kind: Namespace
metadata: { name: shop }
---
apiVersion: apps/v1
kind: DaemonSet
metadata: { name: talker, namespace: shop }
spec:
  selector: { matchLabels: { app: talker } }
  template:
    metadata: { labels: { app: talker } }
    spec:
      terminationGracePeriodSeconds: 0
      containers:
        - name: main
          image: IMAGE
          env: [{ name: NODE, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }]
          command: [sh, -c, 'echo "started $HOSTNAME <img src=x>"; while true; do echo "GET /cart 200 from $NODE"; sleep 2; done']
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: crash, namespace: shop }
spec:
  selector: { matchLabels: { app: crash } }
  template:
    metadata: { labels: { app: crash } }
    spec:
      nodeName: node-2
      containers:
        - { name: main, image: IMAGE, command: [sh, -c, "echo 'panic: no database'; exit 3"] }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: unconfigured, namespace: shop }
spec:
  selector: { matchLabels: { app: unconfigured } }
  template:
    metadata: { labels: { app: unconfigured } }
    spec:
      nodeName: node-2
      containers:
        - { name: main, image: IMAGE, envFrom: [{ configMapRef: { name: settings } }] }
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: { name: front, namespace: shop }
spec:
  rules:
    - http:
        paths: [{ path: /, pathType: Prefix, backend: { service: { name: missing, port: { number: 80 } } } }]
---
apiVersion: batch/v1
kind: CronJob
metadata: { name: report, namespace: shop }
spec:
  schedule: "* * * * *"
  successfulJobsHistoryLimit: 0
  jobTemplate:
    spec:
      template:
        spec:
          nodeName: node-2
          restartPolicy: Never
          containers: [{ name: main, image: IMAGE, command: [echo, report sent] }]
---
# Its name begins like those of the CronJob's Jobs.
apiVersion: batch/v1
kind: Job
metadata: { name: report-2, namespace: shop }
spec:
  template:
    spec:
      nodeName: node-2
      restartPolicy: Never
      containers: [{ name: main, image: IMAGE, command: [echo, unrelated] }]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: tenant, namespace: shop }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view }
subjects: [{ kind: ServiceAccount, name: default, namespace: shop }]
