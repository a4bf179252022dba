# A pod that uses both claims and a generic ephemeral volume.
apiVersion: v1
kind: Pod
metadata: { name: user }
spec:
  terminationGracePeriodSeconds: 1
  containers:
    - name: c
      image: mesh.test/busybox:1
      command: [sh, -c, "echo here > /later/file; trap exit TERM; sleep 3600 & wait"]
      volumeMounts: [{ name: static, mountPath: /static }, { name: later, mountPath: /later }, { name: own, mountPath: /own }]
  volumes:
    - { name: static, persistentVolumeClaim: { claimName: static } }
    - { name: later, persistentVolumeClaim: { claimName: later } }
    - name: own
      ephemeral:
        volumeClaimTemplate:
          metadata: { labels: { of: user } }
          spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Mi } } }
