# Pods that use node resources: host ports, devices and CPUs.
apiVersion: v1
kind: Pod
metadata: { name: ported }
spec:
  nodeSelector: { kubernetes.io/hostname: node-1 }
  terminationGracePeriodSeconds: 0
  securityContext: { runAsUser: 1000 }
  containers:
    - name: c
      image: mesh.test/busybox:1
      command: [sh, -c, "echo hello > /tmp/index.html; exec httpd -f -p 80 -h /tmp"]
      ports: [{ containerPort: 80, hostPort: 8088 }]
      resources: { requests: { cpu: 10m }, limits: { cpu: 200m } }
---
apiVersion: v1
kind: Pod
metadata: { name: beside }
spec:
  nodeSelector: { kubernetes.io/hostname: node-1 }
  hostNetwork: true
  terminationGracePeriodSeconds: 0
  containers:
    - name: c
      image: mesh.test/busybox:1
      env: [{ name: HOST_IP, valueFrom: { fieldRef: { fieldPath: status.hostIP } } }]
      command: [sleep, "1000"]
      volumeMounts:
        - { name: tools, mountPath: /tools }
        - { name: tools, mountPath: /part, subPath: bin }
  volumes: [{ name: tools, image: { reference: "mesh.test/busybox:1" } }]
---
apiVersion: v1
kind: Pod
metadata: { name: patient }
spec:
  terminationGracePeriodSeconds: 0
  containers:
    - name: c
      image: mesh.test/busybox:1
      command: [sleep, "1000"]
      resources: { limits: { example.com/dongle: 4 } }
---
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: { name: urgent }
value: 1000
