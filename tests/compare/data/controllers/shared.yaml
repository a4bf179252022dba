# The objects that all cases use, by collection.
/api/v1/nodes:
- apiVersion: v1
  kind: Node
  metadata: {name: east, labels: {topology.kubernetes.io/zone: east}}
  status: &status
    allocatable: {cpu: "4"}
    conditions: [{type: Ready, status: "True"}]
- apiVersion: v1
  kind: Node
  metadata: {name: west, labels: {topology.kubernetes.io/zone: west}}
  status: *status

/apis/scheduling.k8s.io/v1/priorityclasses:
- {apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, metadata: {name: high}, value: 100}

/apis/apiextensions.k8s.io/v1/customresourcedefinitions:
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: widgets.example.com}
  spec:
    group: example.com
    scope: Namespaced
    names: {plural: widgets, kind: Widget}
    versions:
    - name: v1
      served: true
      storage: true
      subresources: {scale: {specReplicasPath: .spec.replicas, statusReplicasPath: .status.replicas}}
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
