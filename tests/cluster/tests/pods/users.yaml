apiVersion: v1
kind: Pod
metadata: { name: apart }
spec:
  hostUsers: false
  terminationGracePeriodSeconds: 0
  securityContext: { fsGroup: 2000 }
  initContainers:
    - name: first
      image: mesh.test/busybox:1
      command: [sh, -c, "echo mine > /shared/first; chown 7:8 /shared/first"]
      volumeMounts: [{ name: shared, mountPath: /shared }]
  containers:
    - name: root
      image: mesh.test/busybox:1
      command: [sh, -c, "echo said > /dev/stdout; sleep 1000"]
      securityContext: { runAsUser: 0, procMount: Unmasked, capabilities: { add: [NET_ADMIN] } }
      readinessProbe: { exec: { command: [cat, /shared/first] }, periodSeconds: 1, timeoutSeconds: 10 }
      volumeMounts:
        - { name: shared, mountPath: /shared }
        - { name: shared, mountPath: /part, subPath: folder }
        - { name: about, mountPath: /about }
        - { name: tools, mountPath: /tools }
        - { name: memory, mountPath: /memory }
    - name: web
      image: mesh.test/busybox:1
      command: [sh, -c, "until [ -e /shared/end ]; do sleep 0.1; done; echo last words > /dev/termination-log"]
      securityContext: { runAsUser: 1000 }
      volumeMounts: [{ name: shared, mountPath: /shared }]
  volumes:
    - { name: shared, emptyDir: {} }
    - { name: memory, emptyDir: { medium: Memory } }
    - { name: tools, image: { reference: "mesh.test/busybox:1" } }
    - name: about
      projected:
        defaultMode: 0400
        sources: [{ downwardAPI: { items: [{ path: name, fieldRef: { fieldPath: metadata.name } }] } }]
---
apiVersion: v1
kind: Pod
metadata: { name: together }
spec:
  hostUsers: false
  shareProcessNamespace: true
  terminationGracePeriodSeconds: 0
  containers:
    - { name: one, image: "mesh.test/busybox:1", command: [sleep, "1000"] }
    - { name: two, image: "mesh.test/busybox:1", command: [sleep, "2000"] }
