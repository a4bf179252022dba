# Pods that exceed their limits, request sysctls, or mount subPaths of volumes that change.
apiVersion: v1
kind: Pod
metadata: { name: fills-a-volume }
spec:
  containers:
    - name: c
      image: mesh.test/busybox:1
      command: [sh, -c, "dd if=/dev/urandom of=/d/f bs=1M count=5; sleep 600"]
      volumeMounts: [{ name: scratch, mountPath: /d }]
  volumes: [{ name: scratch, emptyDir: { sizeLimit: 1Mi } }]
---
apiVersion: v1
kind: Pod
metadata: { name: fills-its-layer }
spec:
  containers:
    - name: c
      image: mesh.test/busybox:1
      command: [sh, -c, "dd if=/dev/urandom of=/f bs=1M count=5; sleep 600"]
      resources: { limits: { ephemeral-storage: 2Mi } }
---
apiVersion: v1
kind: Pod
metadata: { name: tuned }
spec:
  terminationGracePeriodSeconds: 0
  securityContext:
    sysctls:
      - { name: net/ipv4/ip_unprivileged_port_start, value: "80" }
      - { name: kernel.msgmax, value: "65536" }
  containers: [{ name: c, image: "mesh.test/busybox:1", command: [sleep, "1000"] }]
---
apiVersion: v1
kind: Pod
metadata: { name: untuned }
spec:
  securityContext: { sysctls: [{ name: net.core.somaxconn, value: "1024" }] }
  containers: [{ name: c, image: "mesh.test/busybox:1", command: [sleep, "1000"] }]
---
apiVersion: v1
kind: Pod
metadata: { name: parts }
spec:
  terminationGracePeriodSeconds: 0
  initContainers:
    - name: first
      image: mesh.test/busybox:1
      command: [sh, -c, "mkdir /all/in; echo here > /all/in/file; ln -s /etc /all/out"]
      volumeMounts: [{ name: all, mountPath: /all }]
  containers:
    - name: within
      image: mesh.test/busybox:1
      command: [sleep, "1000"]
      env: [{ name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }]
      volumeMounts:
        - { name: all, mountPath: /all }
        - { name: all, mountPath: /in, subPath: in }
        - { name: all, mountPath: /file, subPath: in/file }
        - { name: all, mountPath: /made, subPathExpr: of/$(POD) }
    - name: without
      image: mesh.test/busybox:1
      command: [sleep, "1000"]
      volumeMounts: [{ name: all, mountPath: /out, subPath: out }]
  volumes: [{ name: all, emptyDir: {} }]
