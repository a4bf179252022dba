# Tests container confinement (seccomp profiles, devices and groups), and profiles that the node cannot enforce.
apiVersion: v1
kind: Pod
metadata: { name: confined }
spec:
  terminationGracePeriodSeconds: 0
  securityContext: { seccompProfile: { type: RuntimeDefault } }
  containers:
    - { name: default, image: "mesh.test/busybox:1", command: [sleep, "1000"] }
    - name: unconfined
      image: mesh.test/busybox:1
      command: [sleep, "1000"]
      securityContext: { seccompProfile: { type: Unconfined } }
    - name: local
      image: mesh.test/busybox:1
      command: [sleep, "1000"]
      securityContext: { seccompProfile: { type: Localhost, localhostProfile: profiles/no-mkdir.json } }
    - name: privileged
      image: mesh.test/busybox:1
      command: [sleep, "1000"]
      securityContext: { privileged: true }
---
apiVersion: v1
kind: Pod
metadata: { name: nowhere }
spec:
  terminationGracePeriodSeconds: 0
  containers:
    - name: c
      image: mesh.test/busybox:1
      command: [sleep, "1000"]
      securityContext: { seccompProfile: { type: Localhost, localhostProfile: profiles/none.json } }
---
apiVersion: v1
kind: Pod
metadata: { name: unnamed }
spec:
  containers:
    - name: c
      image: mesh.test/busybox:1
      securityContext: { appArmorProfile: { type: Localhost, localhostProfile: mesh-test-none } }
