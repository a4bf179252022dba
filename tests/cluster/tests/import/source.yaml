# The source's objects outside the Helm release. DIR stands for the test's directory.
apiVersion: v1
kind: Namespace
metadata: { name: shop, labels: { pod-security.kubernetes.io/enforce: restricted } }
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: { name: local-path }
provisioner: rancher.io/local-path
volumeBindingMode: WaitForFirstConsumer
---
apiVersion: v1
kind: PersistentVolume
metadata: { name: pvc-data, annotations: { pv.kubernetes.io/provisioned-by: rancher.io/local-path } }
spec:
  storageClassName: local-path
  accessModes: [ReadWriteOnce]
  capacity: { storage: 1Gi }
  persistentVolumeReclaimPolicy: Delete
  claimRef: { namespace: shop, name: data-postgres-0 }
  local: { path: DIR/data }
  nodeAffinity:
    required:
      nodeSelectorTerms: [{ matchExpressions: [{ key: kubernetes.io/hostname, operator: In, values: [old-1] }] }]
---
apiVersion: v1
kind: PersistentVolume
metadata: { name: pvc-files, annotations: { pv.kubernetes.io/provisioned-by: rancher.io/local-path } }
spec:
  storageClassName: local-path
  accessModes: [ReadWriteOnce]
  capacity: { storage: 1Gi }
  persistentVolumeReclaimPolicy: Delete
  claimRef: { namespace: shop, name: files }
  hostPath: { path: DIR/files }
  nodeAffinity:
    required:
      nodeSelectorTerms: [{ matchExpressions: [{ key: kubernetes.io/hostname, operator: In, values: [old-1] }] }]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: { name: viewer }
rules: [{ apiGroups: ["*"], resources: ["*"], verbs: [get, list] }]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: { name: viewer }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: viewer }
subjects: [{ kind: User, name: viewer }]
