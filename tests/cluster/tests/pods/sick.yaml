# Pods that each fail in a different way.
apiVersion: v1
kind: Pod
metadata: { name: loops }
spec:
  terminationGracePeriodSeconds: 0
  containers: [{ name: c, image: "mesh.test/busybox:1", command: [sh, -c, "echo attempt; exit 3"] }]
---
apiVersion: v1
kind: Pod
metadata: { name: hungry }
spec:
  restartPolicy: Never
  containers:
    - name: c
      image: mesh.test/busybox:1
      command: [sh, -c, "head -c 200m /dev/zero | tail"]
      resources: { limits: { memory: 20Mi } }
---
apiVersion: v1
kind: Pod
metadata: { name: imageless }
spec:
  containers: [{ name: c, image: "127.0.0.1:1/none:1" }]
---
apiVersion: v1
kind: Pod
metadata: { name: neverpulled }
spec:
  containers: [{ name: c, image: "mesh.test/none:1", imagePullPolicy: Never }]
---
apiVersion: v1
kind: Pod
metadata: { name: unconfigured }
spec:
  containers:
    - name: c
      image: mesh.test/busybox:1
      command: [sleep, "1000"]
      env: [{ name: A, valueFrom: { configMapKeyRef: { name: nowhere, key: a } } }]
---
apiVersion: v1
kind: Pod
metadata: { name: unready }
spec:
  terminationGracePeriodSeconds: 0
  containers:
    - name: c
      image: mesh.test/busybox:1
      command: [sleep, "1000"]
      readinessProbe: { exec: { command: [cat, /tmp/ready] }, periodSeconds: 1, timeoutSeconds: 10 }
---
apiVersion: v1
kind: Pod
metadata: { name: unwell }
spec:
  terminationGracePeriodSeconds: 0
  containers:
    - name: c
      image: mesh.test/busybox:1
      command: [sleep, "1000"]
      livenessProbe: { tcpSocket: { port: 81 }, periodSeconds: 1, failureThreshold: 2 }
---
apiVersion: v1
kind: Pod
metadata: { name: startless }
spec:
  containers: [{ name: c, image: "mesh.test/busybox:1", command: [/no/such/program] }]
---
apiVersion: v1
kind: Pod
metadata: { name: done }
spec:
  restartPolicy: OnFailure
  containers: [{ name: c, image: "mesh.test/busybox:1", command: [sh, -c, "echo all done"] }]
---
apiVersion: v1
kind: Pod
metadata: { name: toobig }
spec:
  containers:
    - name: c
      image: mesh.test/busybox:1
      resources: { requests: { cpu: "1000" } }
