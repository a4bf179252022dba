# A ServiceAccount that can only read ConfigMaps in one namespace.
apiVersion: v1
kind: Namespace
metadata: { name: rbac }
---
apiVersion: v1
kind: ServiceAccount
metadata: { name: reader, namespace: rbac }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: { name: config-reader, namespace: rbac }
rules:
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: reader-reads-config, namespace: rbac }
subjects: [{ kind: ServiceAccount, name: reader, namespace: rbac }]
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: config-reader }
