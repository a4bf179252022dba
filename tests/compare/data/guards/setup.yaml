# The objects that each server gets before the first case.
- {apiVersion: v1, kind: Namespace, metadata: {name: guards}}

# The identity `token`.
- {apiVersion: v1, kind: ServiceAccount, metadata: {name: guards}}
- apiVersion: v1
  kind: Pod
  metadata: {name: guards}
  spec: {serviceAccountName: guards, containers: [{name: a, image: a}]}

# The identity `privileged-node`.
- apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRoleBinding
  metadata: {name: privileged}
  roleRef: {kind: ClusterRole, name: cluster-admin}
  subjects: [{kind: Group, name: privileged}]

- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: widgets.guards.example.com}
  spec:
    group: guards.example.com
    scope: Namespaced
    names: {plural: widgets, kind: Widget}
    versions:
    - name: v1
      served: true
      storage: true
      subresources: {status: {}, scale: {specReplicasPath: .spec.replicas, statusReplicasPath: .status.replicas}}
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec: &fields {type: object, properties: {replicas: {type: integer}, color: {type: string}}}
            status: *fields
            other: {type: string}
