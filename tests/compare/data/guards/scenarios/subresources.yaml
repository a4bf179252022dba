# Subresources with bodies of another kind, and subjects in a state that the minimal fixtures lack.
- name: custom-resource
  sweep: [""]
  objects: [{apiVersion: guards.example.com/v1, kind: Widget, spec: {replicas: 1}}]
  cases:
  - &scale
    as: [holder/scale]
    subresources: [scale]
    changes: [{spec: {replicas: 2}}, {spec: {replicas: -1}}, {status: {replicas: 2, selector: c=d}}]

- name: scale
  objects:
  - apiVersion: apps/v1
    kind: Deployment
    spec:
      selector: {matchLabels: {a: b}}
      template: {metadata: {labels: {a: b}}, spec: {containers: [{name: a, image: a}]}}
  cases: [*scale]

- name: pod/pending
  objects: [{apiVersion: v1, kind: Pod, spec: {containers: [{name: a, image: a}]}}]
  cases:
  - as: [holder/binding]
    verbs: [create]
    subresources: [binding]
    changes:
    - target: {kind: Pod}
    - target: {name: ""}
    - metadata: {annotations: {container.apparmor.security.beta.kubernetes.io/a: unconfined}}
    - metadata: {labels: {topology.kubernetes.io/zone: a}}
  - as: [edit]
    changes: [{spec: {nodeName: other}}, {spec: {schedulingGates: [{name: a}]}}, {spec: {nodeSelector: {a: b}}}]

- name: pod/gated
  sweep: [.spec.affinity, .spec.nodeSelector, .spec.schedulingGates, .spec.tolerations]
  objects:
  - apiVersion: v1
    kind: Pod
    spec: {schedulingGates: [{name: a}], nodeSelector: {a: a}, containers: [{name: a, image: a}]}
  cases: [{as: [holder/binding], verbs: [create], subresources: [binding]}]

- name: pod/running
  sweep: [.spec, .status]
  objects:
  - &running
    apiVersion: v1
    kind: Pod
    metadata:
      labels: {app: a}
      annotations: {container.apparmor.security.beta.kubernetes.io/a: runtime/default}
    spec:
      nodeName: other
      automountServiceAccountToken: false
      activeDeadlineSeconds: 100
      containers:
      - &container {name: a, image: a, resources: {requests: {cpu: "1"}, limits: {cpu: "2"}}}
      - {name: b, image: a}
    status:
      phase: Running
      conditions: [{type: Ready, status: "True"}]
      containerStatuses: [{name: a, image: a, state: {running: {}}, resources: {}}, {name: b, image: a, state: {running: {}}}]
  cases:
  - as: [holder/binding]
    verbs: [create]
    subresources: [binding]
  - as: [privileged-node, edit]
    verbs: [create]
    subresources: [eviction]
    changes: [{}, {deleteOptions: {gracePeriodSeconds: 0}}, {deleteOptions: {dryRun: [All]}}, {deleteOptions: {preconditions: {uid: other}}}]
  - as: [holder]
    changes: &updates
    - metadata: {annotations: {container.apparmor.security.beta.kubernetes.io/a: unconfined}}
    - metadata: {annotations: {container.apparmor.security.beta.kubernetes.io/a: null}}
    - metadata: {annotations: {container.apparmor.security.beta.kubernetes.io/b: unconfined}}
    - metadata: {annotations: {kubernetes.io/config.mirror: a}}
    - metadata: {annotations: {seccomp.security.alpha.kubernetes.io/pod: unconfined}}
    - metadata: {annotations: {controller.kubernetes.io/pod-deletion-cost: high}}
    - metadata: {labels: {app: null}}
    - spec: {activeDeadlineSeconds: 200}
    - spec: {activeDeadlineSeconds: null}
    - spec: {tolerations: []}
    - spec: {containers: [{<<: *container, image: b}, {name: b, image: a}]}
    - spec: {containers: [{<<: *container, resources: {requests: {cpu: "2"}, limits: {cpu: "2"}}}, {name: b, image: a}]}
    - spec: {containers: [{<<: *container, securityContext: {privileged: true}}, {name: b, image: a}]}
    - spec: {ephemeralContainers: [{name: c, image: a}]}
    - status: {phase: Succeeded}
    - status: {qosClass: Guaranteed}
  - {as: [holder/status], subresources: [status], changes: *updates}
  - {as: [holder/resize], subresources: [resize], changes: *updates}
  - {as: [holder/ephemeralcontainers], subresources: [ephemeralcontainers], changes: *updates}

- name: pod/protected
  objects:
  - {apiVersion: policy/v1, kind: PodDisruptionBudget, spec: {minAvailable: 1, selector: {matchLabels: {app: CASE}}}, status: {observedGeneration: 1}}
  - {<<: *running, metadata: {labels: {app: CASE}}}
  cases:
  - as: [edit]
    verbs: [create]
    subresources: [eviction]
    changes: [{}, {deleteOptions: {gracePeriodSeconds: 0}}]

- name: terminating
  objects:
  - apiVersion: v1
    kind: Service
    metadata: &terminating {finalizers: [example.com/hold], deletionTimestamp: "2001-02-03T04:05:06Z"}
    spec: {type: ExternalName, externalName: example.com}
  cases:
  - as: [holder]
    changes: &releases
    - metadata: {finalizers: null}
    - metadata: {finalizers: [example.com/hold, example.com/more]}
    - metadata: {deletionTimestamp: null}
    - metadata: {deletionGracePeriodSeconds: 5}
  - {as: [holder/status], subresources: [status], changes: *releases}

- name: terminating/pod
  objects: [{apiVersion: v1, kind: Pod, metadata: *terminating, spec: {containers: [{name: a, image: a}]}}]
  cases:
  - {as: [holder], changes: *releases}
  - {as: [holder/status], subresources: [status], changes: *releases}
  - {as: [holder/resize], subresources: [resize], changes: *releases}
  - {as: [holder/ephemeralcontainers], subresources: [ephemeralcontainers], changes: *releases}
  - {as: [holder/binding], verbs: [create], subresources: [binding]}

- name: terminating/custom-resource
  objects: [{apiVersion: guards.example.com/v1, kind: Widget, metadata: *terminating, spec: {replicas: 1}}]
  cases:
  - {as: [holder], changes: *releases}
  - {as: [holder/status], subresources: [status], changes: *releases}
  - {as: [holder/scale], subresources: [scale], changes: *releases}

- name: terminating/namespace
  objects: [{apiVersion: v1, kind: Namespace, metadata: {deletionTimestamp: "2001-02-03T04:05:06Z"}}]
  cases:
  - {as: [holder], changes: &phases [{spec: {finalizers: []}}, {status: {phase: Active}}]}
  - {as: [holder/status], subresources: [status], changes: *phases}
  - {as: [holder/finalize], verbs: [update], subresources: [finalize], changes: *phases}

- name: claim/bound
  sweep: [.spec, .status]
  objects:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    spec: {accessModes: [ReadWriteOnce], storageClassName: none, volumeName: a, resources: {requests: {storage: 1Gi}}}
    status: {phase: Bound, capacity: {storage: 1Gi}}
  cases:
  - as: [edit]
    changes:
    - spec: {resources: {requests: {storage: 2Gi}}}
    - metadata: {annotations: {volume.beta.kubernetes.io/storage-class: other}}

- name: immutable
  objects: [{apiVersion: v1, kind: Secret, immutable: true, data: {a: Yg==}}]
  cases: [{as: [edit], changes: [{immutable: false}, {data: {a: Yw==}}, {stringData: {a: c}}, {type: other}]}]

- name: service-account/token
  objects: [{apiVersion: v1, kind: Secret}, {apiVersion: v1, kind: Node}, {apiVersion: v1, kind: ServiceAccount}]
  cases:
  - as: [edit]
    verbs: [create]
    subresources: [token]
    changes:
    - spec: {expirationSeconds: 599}
    - spec: {boundObjectRef: {apiVersion: v1, kind: Secret, name: CASE}}
    - spec: {boundObjectRef: {apiVersion: v1, kind: Secret, name: CASE, uid: other}}
    - spec: {boundObjectRef: {apiVersion: v1, kind: Node, name: CASE}}
    - spec: {boundObjectRef: {apiVersion: v1, kind: Pod, name: absent}}
    - spec: {boundObjectRef: {apiVersion: v1, kind: ServiceAccount, name: CASE}}

# Connections and paths that the other cases cannot try, as access reviews.
- name: access
  objects: [{apiVersion: authorization.k8s.io/v1, kind: SelfSubjectAccessReview, spec: {}}]
  cases:
  - as: [view, edit, admin, token, node]
    verbs: [create]
    changes:
    - spec: {resourceAttributes: &pod {namespace: NAMESPACE, name: a, resource: pods, verb: create, subresource: exec}}
    - spec: {resourceAttributes: {<<: *pod, verb: get}}
    - spec: {resourceAttributes: {<<: *pod, subresource: attach}}
    - spec: {resourceAttributes: {<<: *pod, subresource: portforward}}
    - spec: {resourceAttributes: {<<: *pod, verb: get, subresource: proxy}}
    - spec: {resourceAttributes: {<<: *pod, verb: get, subresource: log}}
    - spec: {resourceAttributes: {<<: *pod, verb: watch, subresource: ""}}
    - spec: {resourceAttributes: {<<: *pod, verb: get, resource: services, subresource: proxy}}
    - spec: {resourceAttributes: {<<: *pod, verb: impersonate, resource: serviceaccounts, subresource: ""}}
    - spec: {resourceAttributes: {name: CASE, resource: nodes, verb: get, subresource: proxy}}
    - spec: {resourceAttributes: {name: a, resource: users, verb: impersonate}}
    - spec: {nonResourceAttributes: {verb: get, path: /metrics}}
    - spec: {nonResourceAttributes: {verb: get, path: /logs}}
    - spec: {nonResourceAttributes: {verb: get, path: /readyz}}
    - spec: {nonResourceAttributes: {verb: get, path: /openid/v1/jwks}}
