# Each of these requests is allowed only after some caches of the kube-apiserver have seen the scenario's objects.

# Pods, claims, volumes and CSI drivers
- name: barrier/token
  subject: ServiceAccount
  objects:
  - {apiVersion: v1, kind: ServiceAccount}
  - {apiVersion: storage.k8s.io/v1, kind: CSIDriver, spec: {tokenRequests: [{audience: CASE}]}}
  - apiVersion: v1
    kind: PersistentVolume
    spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, csi: {driver: CASE, volumeHandle: a}}
  - apiVersion: v1
    kind: PersistentVolumeClaim
    spec: {accessModes: [ReadWriteOnce], storageClassName: "", volumeName: CASE, resources: {requests: {storage: 1Gi}}}
  - apiVersion: v1
    kind: Pod
    spec:
      nodeName: CASE
      serviceAccountName: CASE
      volumes: [{name: a, persistentVolumeClaim: {claimName: CASE}}]
      containers: [{name: a, image: a}]
  cases:
  - as: [node]
    verbs: [create]
    subresources: [token]
    changes: [{spec: {audiences: [CASE], boundObjectRef: {apiVersion: v1, kind: Pod, name: CASE, uid: "UID:Pod"}}}]

- name: barrier/node
  objects:
  - {apiVersion: v1, kind: Node}
  - apiVersion: v1
    kind: Pod
    metadata:
      annotations: {kubernetes.io/config.mirror: a}
      ownerReferences: [{apiVersion: v1, kind: Node, name: CASE, uid: "UID:Node", controller: true}]
    spec: {nodeName: CASE, containers: [{name: a, image: a}]}
  cases: [{as: [node], verbs: [create]}]

- name: barrier/slice
  objects:
  - apiVersion: resource.k8s.io/v1
    kind: ResourceSlice
    spec: {driver: a.example.com, nodeName: CASE, pool: {name: a, generation: 1, resourceSliceCount: 1}}
  cases: [{as: [node], verbs: [delete]}]

- name: barrier/attachment
  objects:
  - {apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, spec: {attacher: a, nodeName: CASE, source: {persistentVolumeName: a}}}
  cases: [{as: [node], verbs: [get]}]

- name: barrier/role
  subject: Role
  objects:
  - apiVersion: rbac.authorization.k8s.io/v1
    kind: Role
    rules: &read [{apiGroups: ["*"], resources: ["*"], verbs: [get]}]
  - {apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, roleRef: {kind: Role, name: CASE}, subjects: &group [{kind: Group, name: CASE}]}
  cases: [{as: [node], verbs: [get]}]

- name: barrier/cluster-role
  subject: ClusterRole
  objects:
  - {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, rules: *read}
  - {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRoleBinding, roleRef: {kind: ClusterRole, name: CASE}, subjects: *group}
  cases: [{as: [node], verbs: [get]}]
