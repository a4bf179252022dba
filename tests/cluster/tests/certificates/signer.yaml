apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: signer}
rules:
- {apiGroups: [certificates.k8s.io], resources: [podcertificaterequests], verbs: [get, list]}
- {apiGroups: [certificates.k8s.io], resources: [podcertificaterequests/status], verbs: [get, patch]}
- {apiGroups: [certificates.k8s.io], resources: [clustertrustbundles], verbs: [create]}
- {apiGroups: [certificates.k8s.io], resources: [signers], resourceNames: [example.com/test], verbs: [sign, attest]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: signer}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: signer}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: User, name: signer}]
