# A pod with a volume of each kind that holds state on its node. Its container exits soon after /restart appears.
apiVersion: v1
kind: Secret
metadata: { name: keeper }
stringData: { key: initial }
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: keeper }
spec:
  accessModes: [ReadWriteOnce]
  resources: { requests: { storage: 10Mi } }
---
apiVersion: v1
kind: Pod
metadata: { name: keeper }
spec:
  nodeSelector: { kubernetes.io/hostname: node-1 }
  terminationGracePeriodSeconds: 1
  securityContext: { fsGroup: 7 }
  containers:
    - name: keeper
      image: mesh.test/busybox:1
      imagePullPolicy: IfNotPresent
      command: [sh, -c, "until [ -e /restart ]; do sleep 1; done; sleep 2"]
      volumeMounts:
        - { name: disk, mountPath: /disk }
        - { name: memory, mountPath: /memory }
        - { name: secret, mountPath: /secret }
        - { name: claim, mountPath: /claim, subPath: sub }
  volumes:
    - { name: disk, emptyDir: {} }
    - { name: memory, emptyDir: { medium: Memory } }
    - { name: secret, secret: { secretName: keeper } }
    - { name: claim, persistentVolumeClaim: { claimName: keeper } }
