# A typical DRA driver manifest. Its DeviceClass has the name that the examples of third-party drivers use.
apiVersion: resource.k8s.io/v1
kind: DeviceClass
metadata: { name: gpu.example.com }
spec:
  selectors: [{ cel: { expression: "device.driver == 'gpu.example.com'" } }]
---
apiVersion: v1
kind: ServiceAccount
metadata: { name: dra-driver, namespace: kube-system }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: { name: dra-driver }
rules:
  - { apiGroups: [resource.k8s.io], resources: [resourceclaims], verbs: [get] }
  - { apiGroups: [resource.k8s.io], resources: [resourceslices], verbs: [create, delete] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: { name: dra-driver }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: dra-driver }
subjects: [{ kind: ServiceAccount, name: dra-driver, namespace: kube-system }]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: { name: dra-driver, namespace: kube-system }
spec:
  selector: { matchLabels: { app: dra-driver } }
  template:
    metadata: { labels: { app: dra-driver } }
    spec:
      serviceAccountName: dra-driver
      terminationGracePeriodSeconds: 5
      containers:
        - name: driver
          image: mesh.test/dra-driver:1
          env:
            - { name: DRIVER_NAME, value: gpu.example.com }
            - { name: DEVICES, value: "2" }
            - { name: NODE_NAME, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
          volumeMounts:
            - { name: plugin, mountPath: /plugin }
            - { name: registration, mountPath: /registration }
            - { name: cdi, mountPath: /var/run/cdi }
      volumes:
        - { name: plugin, hostPath: { path: /var/lib/kubelet/plugins/gpu.example.com, type: DirectoryOrCreate } }
        - { name: registration, hostPath: { path: /var/lib/kubelet/plugins_registry, type: Directory } }
        - { name: cdi, hostPath: { path: /var/run/cdi, type: DirectoryOrCreate } }
