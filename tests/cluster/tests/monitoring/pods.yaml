# A pod that finishes and a pod that keeps logging. Neither runs on the node that is queried first.
apiVersion: v1
kind: Pod
metadata: {name: gone, labels: {app: gone}}
spec:
  nodeName: node-3
  restartPolicy: Never
  containers:
    - name: main
      image: mesh.test/busybox:1
      command: [sh, -c, 'for i in $(seq 20); do echo order $i is paid; done']
---
apiVersion: v1
kind: Pod
metadata: {name: talks, labels: {app: talks}}
spec:
  nodeName: node-3
  terminationGracePeriodSeconds: 0
  containers:
    - name: main
      image: mesh.test/busybox:1
      command: [sh, -c, 'while true; do date +%s; sleep 1; done']
