# Two containers that share an emptyDir volume.
apiVersion: v1
kind: Namespace
metadata: { name: shared-volume }
---
apiVersion: v1
kind: Pod
metadata: { name: pair, namespace: shared-volume }
spec:
  volumes: [{ name: shared, emptyDir: {} }]
  containers:
    - name: writer
      image: busybox:1.36
      command: [sh, -c, "trap exit TERM; echo written by the writer > /out/letter; sleep 1000000 & wait"]
      volumeMounts: [{ name: shared, mountPath: /out }]
    - name: reader
      image: busybox:1.36
      command: [sh, -c, "trap exit TERM; until [ -s /in/letter ]; do sleep 1; done; cat /in/letter; sleep 1000000 & wait"]
      volumeMounts: [{ name: shared, mountPath: /in, readOnly: true }]
