# Manifests as a home lab keeps them in Git. DIR stands for the test's directory.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: { name: longhorn }
provisioner: driver.longhorn.io
parameters: { numberOfReplicas: "2" }
---
apiVersion: v1
kind: PersistentVolume
metadata: { name: keys }
spec:
  storageClassName: longhorn
  accessModes: [ReadWriteOnce]
  capacity: { storage: 1Gi }
  hostPath: { path: DIR/keys }
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: keys }
spec:
  storageClassName: longhorn
  volumeName: keys
  accessModes: [ReadWriteOnce]
  resources: { requests: { storage: 1Gi } }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: ssh }
spec:
  selector: { matchLabels: { app: ssh } }
  template:
    metadata: { labels: { app: ssh } }
    spec:
      nodeSelector: { kubernetes.io/hostname: old-1 }
      securityContext: { fsGroup: 1000 }
      containers:
        - name: main
          image: busybox:1.37
          command: [sh, -c, "trap exit TERM; sleep 9999 & wait"]
          volumeMounts: [{ name: keys, mountPath: /keys }, { name: media, mountPath: /media }]
      volumes:
        - { name: keys, persistentVolumeClaim: { claimName: keys } }
        - { name: media, hostPath: { path: DIR/media, type: Directory } }
