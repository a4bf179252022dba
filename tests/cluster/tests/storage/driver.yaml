# A typical CSI driver manifest. Its pods expect the kubelet directory at the standard path.
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: { name: csi.mesh.test }
spec:
  attachRequired: true
  podInfoOnMount: true
  fsGroupPolicy: File
  volumeLifecycleModes: [Persistent, Ephemeral]
  tokenRequests: [{ audience: mesh.test }]
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: { name: remote }
provisioner: csi.mesh.test
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
---
apiVersion: apps/v1
kind: DaemonSet
metadata: { name: csi-driver, namespace: kube-system }
spec:
  selector: { matchLabels: { app: csi-driver } }
  template:
    metadata: { labels: { app: csi-driver } }
    spec:
      terminationGracePeriodSeconds: 5
      containers:
        - name: driver
          image: mesh.test/csi-driver:1
          args: [stage, max=2]
          env: [{ name: NODE_NAME, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }]
          securityContext: { privileged: true }
          volumeMounts:
            - { name: plugin, mountPath: /plugin }
            - { name: registration, mountPath: /registration }
            - { name: kubelet, mountPath: /var/lib/kubelet, mountPropagation: Bidirectional }
            - { name: data, mountPath: /data }
      volumes:
        - { name: plugin, hostPath: { path: /var/lib/kubelet/plugins/csi.mesh.test, type: DirectoryOrCreate } }
        - { name: registration, hostPath: { path: /var/lib/kubelet/plugins_registry, type: Directory } }
        - { name: kubelet, hostPath: { path: /var/lib/kubelet, type: Directory } }
        - { name: data, hostPath: { path: /var/lib/mesh-test-csi, type: DirectoryOrCreate } }
