# A claim of a CSI driver's StorageClass, and pods that use it in turn on different nodes.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: data }
spec:
  storageClassName: remote
  accessModes: [ReadWriteOnce]
  resources: { requests: { storage: 1Gi } }
---
apiVersion: v1
kind: Pod
metadata: { name: writer }
spec:
  terminationGracePeriodSeconds: 1
  nodeSelector: { kubernetes.io/hostname: node-1 }
  securityContext: { fsGroup: 4711 }
  containers:
    - name: c
      image: mesh.test/busybox:1
      command: [sh, -c, "echo kept > /data/file; trap exit TERM; sleep 3600 & wait"]
      volumeMounts: [{ name: data, mountPath: /data }, { name: own, mountPath: /own }]
  volumes:
    - { name: data, persistentVolumeClaim: { claimName: data } }
    - { name: own, csi: { driver: csi.mesh.test, volumeAttributes: { text: hello } } }
