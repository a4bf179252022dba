# The node authorizer and NodeRestriction. The node of a case is named CASE.
- name: node/own
  objects:
  - &node
    apiVersion: v1
    kind: Node
    metadata: {labels: {node-role.kubernetes.io/a: ""}}
    spec: {taints: [{key: a, effect: NoSchedule}]}
  cases:
  - as: [node]
    subresources: ["", status]
    changes: &node-changes
    - metadata: {labels: {node-role.kubernetes.io/a: null}}
    - metadata: {labels: {node-role.kubernetes.io/b: ""}}
    - metadata: {labels: {node-restriction.kubernetes.io/a: b}}
    - metadata: {labels: {a.node-restriction.kubernetes.io/a: b}}
    - metadata: {labels: {a.k8s.io/a: b}}
    - metadata: {labels: {failure-domain.kubernetes.io/zone: a}}
    - metadata: {labels: {failure-domain.beta.kubernetes.io/zone: a}}
    - metadata: {labels: {topology.kubernetes.io/zone: a}}
    - metadata: {labels: {a.kubelet.kubernetes.io/a: b}}
    - metadata: {labels: {example.com/a: b}}
    - metadata: {annotations: {a: b}, finalizers: [example.com/hold]}
    - metadata: {ownerReferences: [{apiVersion: v1, kind: Namespace, name: absent, uid: "0"}]}
    - spec: {taints: []}
    - spec: {unschedulable: true}
    - spec: {configSource: {configMap: {namespace: a, name: a, kubeletConfigKey: a}}}
    - status: {addresses: [{type: InternalIP, address: 192.0.2.1}]}

- name: node/register
  objects: [{apiVersion: v1, kind: Node}]
  cases: [{as: [node], verbs: [create, apply-absent], changes: *node-changes}]

- name: node/other
  objects: [{<<: *node, metadata: {name: other-CASE}}]
  cases:
  - &everything
    as: [node, privileged-node]
    verbs: [get, list, create, update-absent, apply-absent, update, merge-patch, strategic-patch, json-patch, apply, delete, delete-collection]
  - &status {as: [node, privileged-node], verbs: [get, update, merge-patch, apply], subresources: [status]}

- name: node/pod
  objects: [&pod {apiVersion: v1, kind: Pod, spec: &spec {nodeName: CASE, containers: [{name: a, image: a}]}}]
  cases:
  - *everything
  - *status
  - &by-node {as: [node], verbs: [list, delete-collection], query: fieldSelector=spec.nodeName=CASE}
  - {as: [node], verbs: [list], query: fieldSelector=spec.nodeName!=CASE}
  - &unselected {as: [node], verbs: [list], query: limit=1}
  - &actions {as: [node, privileged-node], verbs: [create], subresources: [eviction, binding]}
  - {as: [privileged-node], subresources: [resize, ephemeralcontainers]}
  - as: [node]
    subresources: [status]
    changes:
    - metadata: {labels: {a: b}}
    - metadata: {annotations: {a: b}}
    - metadata: {annotations: {kubernetes.io/config.mirror: a}}
    - metadata: {finalizers: [example.com/hold]}
    - metadata: {ownerReferences: [{apiVersion: v1, kind: Namespace, name: absent, uid: "0"}]}
    - spec: {nodeName: other, serviceAccountName: other}
    - status: {phase: Running, podIPs: [{ip: 192.0.2.1}], podIP: 192.0.2.1}
    - status: {extendedResourceClaimStatus: {resourceClaimName: a, requestMappings: [{containerName: a, resourceName: example.com/a, requestName: a}]}}

- name: node/pod-with-claim
  objects: [{<<: *pod, spec: {<<: *spec, resourceClaims: [{name: a, resourceClaimTemplateName: a}]}}]
  cases: [{as: [node], subresources: [status], changes: [{status: {resourceClaimStatuses: [{name: a, resourceClaimName: a}]}}]}]

- name: node/other-pod
  objects: [{<<: *pod, spec: {<<: *spec, nodeName: other}}]
  cases: [*everything, *status, *actions]

- name: node/mirror-pod
  objects:
  - {apiVersion: v1, kind: Node}
  - <<: *pod
    metadata:
      annotations: {kubernetes.io/config.mirror: a}
      ownerReferences: [&owner {apiVersion: v1, kind: Node, name: CASE, uid: "UID:Node", controller: true}]
  cases:
  - *everything
  - {as: [edit], changes: [{metadata: {annotations: {kubernetes.io/config.mirror: null}}}]}
  - as: [node]
    verbs: [create]
    fields: [.spec.volumes, ".spec.containers[].env", .spec.imagePullSecrets, .spec.serviceAccount, .spec.resourceClaims]
    changes:
    - metadata: {annotations: {kubernetes.io/config.mirror: null}}
    - metadata: {ownerReferences: []}
    - metadata: {ownerReferences: [*owner, {<<: *owner, name: other, uid: other, controller: false}]}
    - metadata: {ownerReferences: [{<<: *owner, name: other}]}
    - metadata: {ownerReferences: [{<<: *owner, uid: other}]}
    - metadata: {ownerReferences: [{<<: *owner, kind: Pod}]}
    - metadata: {ownerReferences: [{<<: *owner, controller: false}]}
    - metadata: {ownerReferences: [{<<: *owner, blockOwnerDeletion: true}]}
    - spec: {nodeName: other}
    - spec: {serviceAccountName: default}
    - spec: {volumes: [{name: a, csi: {driver: a.example.com}}]}
    - spec: {volumes: [{name: a, glusterfs: {endpoints: a, path: a}}]}
    - spec: {volumes: [{name: a, cinder: {volumeID: a, secretRef: {name: a}}}]}
    - spec: {volumes: [{name: a, hostPath: {path: /}}]}
    - spec: {volumes: [{name: a, projected: {sources: [{serviceAccountToken: {path: a}}]}}]}
    - spec: {volumes: [{name: a, projected: {sources: [{}]}}]}
    - spec: {volumes: [{name: a, ephemeral: {volumeClaimTemplate: {spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}}}]}

- name: node/mirror-pod-without-node
  objects: [{<<: *pod, metadata: {annotations: {kubernetes.io/config.mirror: a}, ownerReferences: [{<<: *owner, uid: other}]}}]
  cases: [{as: [node], verbs: [create]}]

# The objects that a pod on the node uses.
- name: node/secret
  subject: Secret
  objects: &used
  - {apiVersion: v1, kind: Secret}
  - {apiVersion: v1, kind: ConfigMap}
  - {apiVersion: v1, kind: ServiceAccount}
  - {apiVersion: storage.k8s.io/v1, kind: CSIDriver, spec: {tokenRequests: [{audience: driver}]}}
  - apiVersion: v1
    kind: PersistentVolume
    spec:
      accessModes: [ReadWriteOnce]
      capacity: {storage: 1Gi}
      claimRef: {namespace: NAMESPACE, name: CASE}
      csi: {driver: CASE, volumeHandle: a}
  - apiVersion: v1
    kind: PersistentVolumeClaim
    spec: {accessModes: [ReadWriteOnce], storageClassName: "", volumeName: CASE, resources: {requests: {storage: 1Gi}}}
  - {apiVersion: resource.k8s.io/v1, kind: ResourceClaim, spec: {devices: {requests: [{name: a, exactly: {deviceClassName: a}}]}}}
  - <<: *pod
    spec:
      <<: *spec
      serviceAccountName: CASE
      resourceClaims: [{name: a, resourceClaimName: CASE}]
      volumes:
      - {name: a, secret: {secretName: CASE}}
      - {name: b, configMap: {name: CASE}}
      - {name: c, persistentVolumeClaim: {claimName: CASE}}
      - {name: d, projected: {sources: [{serviceAccountToken: {path: a, audience: volume}}]}}
  cases: [&few {as: [node, privileged-node], verbs: [get, list, create, update, apply, delete]}, *unselected]
- {name: node/config-map, subject: ConfigMap, objects: *used, cases: [*few]}
- {name: node/volume, subject: PersistentVolume, objects: *used, cases: [*few, *status]}
- {name: node/resource-claim, subject: ResourceClaim, objects: *used, cases: [*few, *status]}

- name: node/claim
  subject: PersistentVolumeClaim
  objects: *used
  cases:
  - *few
  - *status
  - as: [node]
    subresources: [status]
    changes:
    - status: {capacity: {storage: 2Gi}, conditions: [{type: Resizing, status: "True"}]}
    - status: {allocatedResources: {storage: 2Gi}, allocatedResourceStatuses: {storage: NodeResizeInProgress}}
    - status: {phase: Lost}
    - spec: {volumeName: other}
    - metadata: {labels: {a: b}}
    - metadata: {annotations: {a: b}}
    - metadata: {finalizers: null}
    - metadata: {ownerReferences: [{apiVersion: v1, kind: Namespace, name: absent, uid: "0"}]}

- name: node/token
  subject: ServiceAccount
  objects: *used
  cases:
  - {as: [node], verbs: [get, list, update, delete]}
  - as: [node, privileged-node]
    verbs: [create]
    subresources: [token]
    changes: &tokens
    - {}
    - spec: {boundObjectRef: &bound {apiVersion: v1, kind: Pod, name: CASE, uid: "UID:Pod"}}
    - spec: {boundObjectRef: {<<: *bound, uid: ""}}
    - spec: {boundObjectRef: {<<: *bound, uid: other}}
    - spec: {boundObjectRef: {<<: *bound, name: absent}}
    - spec: {boundObjectRef: {<<: *bound, kind: Node}}
    - spec: {boundObjectRef: *bound, audiences: [volume]}
    - spec: {boundObjectRef: *bound, audiences: [driver]}
    - spec: {boundObjectRef: *bound, audiences: [other]}
    - spec: {boundObjectRef: *bound, audiences: [volume, driver]}

- name: node/other-token
  subject: ServiceAccount
  objects: [{apiVersion: v1, kind: ServiceAccount}, {<<: *pod, spec: {<<: *spec, nodeName: other, serviceAccountName: CASE}}]
  cases: [{as: [node, privileged-node], verbs: [create], subresources: [token], changes: [{spec: {boundObjectRef: *bound}}]}]

- name: node/token-of-other-account
  subject: ServiceAccount
  objects: [{apiVersion: v1, kind: ServiceAccount}, *pod]
  cases: [{as: [node, privileged-node], verbs: [create], subresources: [token], changes: [{spec: {boundObjectRef: *bound}}]}]

- name: node/lease
  objects: [{apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {namespace: kube-node-lease}}]
  cases: [*everything]
- name: node/other-lease
  objects: [{apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {namespace: kube-node-lease, name: other-CASE}}]
  cases: [*everything]

- name: node/other-csi-node
  objects: [{apiVersion: storage.k8s.io/v1, kind: CSINode, metadata: {name: other-CASE}, spec: {drivers: []}}]
  cases: [*everything]

- name: node/attachment
  objects: [{apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, spec: {attacher: a, nodeName: CASE, source: {persistentVolumeName: a}}}]
  cases: [*few, *status]

- name: node/slice
  objects:
  - &slice
    apiVersion: resource.k8s.io/v1
    kind: ResourceSlice
    spec: &pool {driver: a.example.com, nodeName: CASE, pool: {name: a, generation: 1, resourceSliceCount: 1}}
  cases: [*everything, *by-node, *unselected, {as: [node], changes: [{spec: {nodeName: other}}]}]
- name: node/other-slice
  objects: [{<<: *slice, spec: {<<: *pool, nodeName: other}}]
  cases: [*everything, {as: [node], changes: [{spec: {nodeName: CASE}}]}]
