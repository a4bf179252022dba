# Nothing provisions this class, so the pod holds its node without ever being bound.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: { name: absent }
provisioner: absent.mesh.test
volumeBindingMode: WaitForFirstConsumer
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: data }
spec:
  storageClassName: absent
  accessModes: [ReadWriteOnce]
  resources: { requests: { storage: 1Mi } }
---
apiVersion: v1
kind: Pod
metadata: { name: reserved }
spec:
  nodeSelector: { rack: a }
  volumes: [{ name: data, persistentVolumeClaim: { claimName: data } }]
  containers: [{ name: c, image: mesh.test/unused, resources: { requests: { cpu: "1" } } }]
