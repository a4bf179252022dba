# A pod with each kind of volume that gets its SELinux label.
apiVersion: v1
kind: ConfigMap
metadata: { name: settings }
data: { key: first }
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: claim }
spec:
  accessModes: [ReadWriteOnce]
  resources: { requests: { storage: 16Mi } }
---
apiVersion: v1
kind: Pod
metadata: { name: confined }
spec:
  terminationGracePeriodSeconds: 1
  containers:
    - name: c
      image: example.local/busybox:1
      command: [sh, -ec, "echo started | tee /tmp/index.html; exec httpd -f -p 8080 -h /tmp"]
      readinessProbe: { httpGet: { port: 8080 } }
      volumeMounts:
        - { name: disk, mountPath: /disk }
        - { name: memory, mountPath: /memory }
        - { name: claim, mountPath: /claim }
        - { name: settings, mountPath: /settings }
        - { name: host, mountPath: /host }
  volumes:
    - { name: disk, emptyDir: {} }
    - { name: memory, emptyDir: { medium: Memory } }
    - { name: claim, persistentVolumeClaim: { claimName: claim } }
    - { name: settings, configMap: { name: settings } }
    - { name: host, hostPath: { path: /srv } }
