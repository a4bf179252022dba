# Escalation and bind.
- name: rbac/role
  roles: &roles
    writer:
    - &write {apiGroups: [rbac.authorization.k8s.io], resources: ["*"], verbs: [create, update, patch]}
    - &pods {apiGroups: [""], resources: [pods], verbs: [get]}
    - {apiGroups: [""], resources: [configmaps], resourceNames: [a], verbs: [get]}
    - {apiGroups: [apps], resources: ["*/scale"], verbs: [get]}
    - {nonResourceURLs: [/a/*], verbs: [get]}
    escalator: [*write, {apiGroups: [rbac.authorization.k8s.io], resources: [roles, clusterroles], verbs: [escalate]}]
    binder: [*write, {apiGroups: [rbac.authorization.k8s.io], resources: [roles, clusterroles], verbs: [bind]}]
    view-binder: [*write, {apiGroups: [rbac.authorization.k8s.io], resources: [clusterroles], resourceNames: [system:aggregate-to-view], verbs: [bind]}]
    everything: [{apiGroups: ["*"], resources: ["*"], verbs: [get, create, update, patch]}]
  objects: [{apiVersion: rbac.authorization.k8s.io/v1, kind: Role, rules: [*pods]}]
  cases:
  - as: [admin, writer, escalator]
    verbs: &writes [create, update-absent, apply-absent, update, merge-patch, strategic-patch, json-patch, apply]
    changes: [{}, {rules: [&nodes {apiGroups: [""], resources: [nodes], verbs: [delete]}]}]
  - as: [writer]
    changes:
    - rules: []
    - rules: [{<<: *pods, verbs: ["*"]}]
    - rules: [{<<: *pods, apiGroups: ["*"]}]
    - rules: [{<<: *pods, resources: ["*"]}]
    - rules: [{<<: *pods, resources: [pods/exec]}]
    - rules: [{<<: *pods, resourceNames: [a]}]
    - rules: [{<<: *pods, resources: [configmaps]}]
    - rules: [{<<: *pods, resources: [configmaps], resourceNames: [a]}]
    - rules: [{<<: *pods, resources: [configmaps], resourceNames: [a, b]}]
    - rules: [{<<: *pods, resources: [configmaps], resourceNames: [""]}]
    - rules: [{apiGroups: [apps], resources: [deployments/scale], verbs: [get]}]
    - rules: [{apiGroups: [apps], resources: [deployments], verbs: [get]}]
    - rules: [{apiGroups: [rbac.authorization.k8s.io], resources: [roles], verbs: [escalate]}]

# The writer does not hold what the role grants already.
- name: rbac/stronger-role
  roles: *roles
  objects: [{apiVersion: rbac.authorization.k8s.io/v1, kind: Role, rules: [*nodes]}]
  cases:
  - as: [admin, writer]
    changes: &metadata
    - {}
    - metadata: {labels: {rbac.authorization.k8s.io/aggregate-to-none: "true"}}
    - metadata: {annotations: {rbac.authorization.kubernetes.io/autoupdate: "false"}}
    - metadata: {finalizers: [example.com/hold]}
    - metadata: {ownerReferences: [{apiVersion: v1, kind: Namespace, name: absent, uid: "0"}]}

# The permission to escalate names the role.
- name: rbac/named-escalate
  roles: *roles
  objects:
  - apiVersion: rbac.authorization.k8s.io/v1
    kind: ClusterRole
    metadata: {name: escalate-CASE}
    rules: [{apiGroups: [rbac.authorization.k8s.io], resources: [roles], resourceNames: [CASE], verbs: [escalate]}]
  - apiVersion: rbac.authorization.k8s.io/v1
    kind: RoleBinding
    roleRef: {kind: ClusterRole, name: escalate-CASE}
    subjects: [{kind: Group, name: CASE}]
  - {apiVersion: rbac.authorization.k8s.io/v1, kind: Role, rules: [*pods]}
  cases: [{as: [writer], verbs: *writes, changes: [{rules: [*nodes]}]}]

- name: rbac/cluster-role
  roles: *roles
  objects: [{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, rules: [*pods]}]
  cases:
  - as: [writer, escalator, everything]
    verbs: [create, apply-absent, update, merge-patch, apply]
    changes:
    - rules: [*nodes]
    - rules: [{nonResourceURLs: [/a/b], verbs: [get]}]
    - rules: [{nonResourceURLs: ["*"], verbs: [get]}]
    - aggregationRule: &aggregation {clusterRoleSelectors: [{matchLabels: {a: b}}]}

- name: rbac/stronger-cluster-role
  roles: *roles
  objects: [{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, rules: [*nodes]}]
  cases: [{as: [writer], changes: *metadata}]

- name: rbac/aggregated-role
  roles: *roles
  objects: [{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, aggregationRule: *aggregation}]
  cases:
  - {as: [writer], changes: *metadata}
  - {as: [writer, escalator], changes: [{aggregationRule: null}, {rules: [*pods]}]}

- name: rbac/binding
  roles: *roles
  objects:
  - {apiVersion: rbac.authorization.k8s.io/v1, kind: Role, rules: [*nodes]}
  - &binding
    apiVersion: rbac.authorization.k8s.io/v1
    kind: RoleBinding
    roleRef: {kind: Role, name: CASE}
    subjects: [{kind: User, name: a}]
  cases:
  - as: [admin, writer, escalator, binder, view-binder]
    verbs: [create, update-absent, apply-absent]
    changes:
    - {}
    - roleRef: {name: absent}
    - &cluster-admin {roleRef: {kind: ClusterRole, name: cluster-admin}}
    - &view {roleRef: {kind: ClusterRole, name: system:aggregate-to-view}}
  - &rebind
    as: [writer, binder]
    changes: [{subjects: [{kind: User, name: b}]}, {subjects: []}, *view]
  - {as: [writer], changes: *metadata}

- name: rbac/cluster-binding
  roles: *roles
  objects:
  - {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, rules: [*nodes]}
  - {<<: *binding, kind: ClusterRoleBinding, roleRef: {kind: ClusterRole, name: CASE}}
  cases:
  - {as: [writer, escalator, binder, view-binder], verbs: [create, apply-absent], changes: [{}, *cluster-admin, *view]}
  - *rebind
  - {as: [writer], changes: *metadata}
