# The test CSI driver and one of its volumes, for scenarios/plugins.sh.
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: csi.mesh.test}
spec: {attachRequired: false}
---
apiVersion: v1
kind: Pod
metadata: {name: driver}
spec:
  nodeName: compare
  automountServiceAccountToken: false
  containers:
  - name: driver
    image: 127.0.0.1:5000/driver:1
    command: [csi-driver, stage]
    env: [{name: NODE_NAME, value: compare}]
    securityContext: {privileged: true}
    volumeMounts:
    - {name: kubelet, mountPath: /var/lib/kubelet, mountPropagation: Bidirectional}
    - {name: plugin, mountPath: /plugin}
    - {name: registration, mountPath: /registration}
    - {name: data, mountPath: /data}
  volumes:
  - {name: kubelet, hostPath: {path: /var/lib/kubelet}}
  - {name: plugin, hostPath: {path: /var/lib/kubelet/plugins/csi.mesh.test, type: DirectoryOrCreate}}
  - {name: registration, hostPath: {path: /var/lib/kubelet/plugins_registry}}
  - {name: data, hostPath: {path: /var/lib/csi-data, type: DirectoryOrCreate}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: data}
spec:
  accessModes: [ReadWriteOnce]
  capacity: {storage: 1Mi}
  claimRef: {namespace: default, name: data}
  csi: {driver: csi.mesh.test, volumeHandle: data}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Mi}}
  storageClassName: ""
  volumeName: data
