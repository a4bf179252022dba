# One valid object of each built-in kind, as the starting point for mutations. The default name is `compare`.
# These objects are stored, so none may run a pod, match other requests or make a server open a connection.
- {apiVersion: v1, kind: ConfigMap, data: {a: b}}
- {apiVersion: v1, kind: Secret, data: {a: Yg==}}
- {apiVersion: v1, kind: ServiceAccount}
- {apiVersion: v1, kind: Namespace, metadata: {name: NAMESPACE-subject}}
- {apiVersion: v1, kind: Node, spec: {unschedulable: true}}
- {apiVersion: v1, kind: Endpoints, subsets: [{addresses: [{ip: 192.0.2.1}], ports: [{port: 80}]}]}
- {apiVersion: v1, kind: Event, involvedObject: {kind: Pod, name: a, namespace: NAMESPACE}}
- {apiVersion: v1, kind: LimitRange, spec: {limits: [{type: Container, max: {cpu: "2"}}]}}
- {apiVersion: v1, kind: ResourceQuota, spec: {hard: {pods: "100"}}}
- {apiVersion: v1, kind: Service, spec: {selector: {a: b}, ports: [{port: 80}]}}
- apiVersion: v1
  kind: PersistentVolume
  spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, csi: {driver: a.example.com, volumeHandle: a}}
- apiVersion: v1
  kind: PersistentVolumeClaim
  spec: {accessModes: [ReadWriteOnce], storageClassName: none, resources: {requests: {storage: 1Gi}}}
- apiVersion: v1
  kind: Pod
  spec: {schedulerName: none, automountServiceAccountToken: false, containers: [{name: a, image: a}]}
- apiVersion: v1
  kind: PodTemplate
  template: &template
    metadata: {labels: {a: b}}
    spec: {schedulerName: none, containers: [{name: a, image: a}]}
- {apiVersion: v1, kind: ReplicationController, spec: {replicas: 0, selector: {a: b}, template: *template}}
- {apiVersion: apps/v1, kind: ControllerRevision, revision: 1, data: {a: b}}
- {apiVersion: apps/v1, kind: Deployment, spec: {replicas: 0, selector: &selector {matchLabels: {a: b}}, template: *template}}
- {apiVersion: apps/v1, kind: ReplicaSet, spec: {replicas: 0, selector: *selector, template: *template}}
- {apiVersion: apps/v1, kind: StatefulSet, spec: {replicas: 0, selector: *selector, template: *template}}
- apiVersion: apps/v1
  kind: DaemonSet
  spec:
    selector: *selector
    template:
      metadata: {labels: {a: b}}
      spec: {nodeSelector: {compare: none}, containers: [{name: a, image: a}]}
- apiVersion: batch/v1
  kind: Job
  spec: &job
    managedBy: example.com/none
    template: {spec: {restartPolicy: Never, containers: [{name: a, image: a}]}}
- {apiVersion: batch/v1, kind: CronJob, spec: {schedule: "0 0 1 1 *", suspend: true, jobTemplate: {spec: *job}}}
- apiVersion: autoscaling/v1
  kind: HorizontalPodAutoscaler
  spec: &autoscaler {maxReplicas: 3, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: none}}
- {apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, spec: *autoscaler}
- {apiVersion: policy/v1, kind: PodDisruptionBudget, spec: {selector: *selector}}
- apiVersion: events.k8s.io/v1
  kind: Event
  eventTime: "2001-02-03T04:05:06.000000Z"
  regarding: {kind: Pod, name: a, namespace: NAMESPACE}
  reportingController: example.com/a
  reportingInstance: a
  action: a
  reason: a
  type: Normal
- {apiVersion: coordination.k8s.io/v1, kind: Lease}
- {apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, endpoints: [{addresses: [192.0.2.1]}]}
- {apiVersion: node.k8s.io/v1, kind: RuntimeClass, handler: a}
- {apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, value: 1}
- apiVersion: certificates.k8s.io/v1
  kind: CertificateSigningRequest
  spec: {signerName: example.com/a, usages: [client auth], request: CERTIFICATE_REQUEST}
- {apiVersion: authentication.k8s.io/v1, kind: TokenReview, spec: {token: a}}
- {apiVersion: authentication.k8s.io/v1, kind: SelfSubjectReview}
- {apiVersion: authorization.k8s.io/v1, kind: SubjectAccessReview, spec: {user: a, resourceAttributes: {verb: get}}}
- {apiVersion: authorization.k8s.io/v1, kind: SelfSubjectAccessReview, spec: {resourceAttributes: {verb: get}}}
- apiVersion: authorization.k8s.io/v1
  kind: LocalSubjectAccessReview
  spec: {user: a, resourceAttributes: {verb: get, namespace: NAMESPACE}}
- {apiVersion: rbac.authorization.k8s.io/v1, kind: Role, rules: &rules [{apiGroups: [""], resources: [pods], verbs: [get]}]}
- {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, rules: *rules}
- {apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, roleRef: {kind: Role, name: none}, subjects: [{kind: User, name: a}]}
- apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRoleBinding
  roleRef: {kind: ClusterRole, name: none}
  subjects: [{kind: ServiceAccount, name: a, namespace: a}]
- apiVersion: networking.k8s.io/v1
  kind: Ingress
  spec:
    ingressClassName: none
    rules: [{http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: a, port: {number: 80}}}}]}}]
- {apiVersion: networking.k8s.io/v1, kind: IngressClass, spec: {controller: example.com/a}}
- {apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, spec: {podSelector: {}}}
- {apiVersion: networking.k8s.io/v1, kind: IPAddress, metadata: {name: 192.0.2.9}, spec: {parentRef: {resource: a, name: a}}}
- {apiVersion: networking.k8s.io/v1, kind: ServiceCIDR, spec: {cidrs: [198.51.100.0/24]}}
- {apiVersion: storage.k8s.io/v1, kind: StorageClass, provisioner: example.com/a}
- {apiVersion: storage.k8s.io/v1, kind: CSIDriver, spec: {}}
- {apiVersion: storage.k8s.io/v1, kind: CSINode, spec: {drivers: [{name: a.example.com, nodeID: a}]}}
- {apiVersion: storage.k8s.io/v1, kind: CSIStorageCapacity, storageClassName: a}
- {apiVersion: storage.k8s.io/v1, kind: VolumeAttributesClass, driverName: a.example.com, parameters: {a: b}}
- {apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, spec: {attacher: a, nodeName: a, source: {persistentVolumeName: a}}}
- {apiVersion: resource.k8s.io/v1, kind: DeviceClass, spec: {}}
- {apiVersion: resource.k8s.io/v1, kind: ResourceClaim, spec: &devices {devices: {requests: [{name: b, exactly: {deviceClassName: a}}]}}}
- {apiVersion: resource.k8s.io/v1, kind: ResourceClaimTemplate, spec: {spec: *devices}}
- apiVersion: resource.k8s.io/v1
  kind: ResourceSlice
  spec: {driver: a.example.com, allNodes: true, pool: {name: a, generation: 1, resourceSliceCount: 1}}
- apiVersion: flowcontrol.apiserver.k8s.io/v1
  kind: FlowSchema
  spec:
    priorityLevelConfiguration: {name: global-default}
    rules:
    - subjects: [{kind: User, user: {name: a}}]
      resourceRules: [{verbs: [get], apiGroups: [a], resources: [a], namespaces: [a]}]
- apiVersion: flowcontrol.apiserver.k8s.io/v1
  kind: PriorityLevelConfiguration
  spec: {type: Limited, limited: {limitResponse: {type: Queue, queuing: {}}}}
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingWebhookConfiguration
  webhooks: &webhooks
  - name: a.example.com
    admissionReviewVersions: [v1]
    sideEffects: None
    clientConfig: {service: {namespace: none, name: none}}
    rules: &unused [{apiGroups: [none.example.com], apiVersions: [v1], resources: [a], operations: [CREATE]}]
- {apiVersion: admissionregistration.k8s.io/v1, kind: MutatingWebhookConfiguration, webhooks: *webhooks}
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingAdmissionPolicy
  spec: {matchConstraints: {resourceRules: *unused}, validations: [{expression: "true"}]}
- apiVersion: admissionregistration.k8s.io/v1
  kind: MutatingAdmissionPolicy
  spec:
    matchConstraints: {resourceRules: *unused}
    reinvocationPolicy: Never
    mutations: [{patchType: JSONPatch, jsonPatch: {expression: '[JSONPatch{op: "remove", path: "/a"}]'}}]
- {apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicyBinding, spec: {policyName: none, validationActions: [Deny]}}
- {apiVersion: admissionregistration.k8s.io/v1, kind: MutatingAdmissionPolicyBinding, spec: {policyName: none}}
- apiVersion: apiregistration.k8s.io/v1
  kind: APIService
  metadata: {name: v1.compare.example.org}
  spec: {group: compare.example.org, version: v1, groupPriorityMinimum: 100, versionPriority: 1}
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: widgets.compare.example.com}
  spec:
    group: compare.example.com
    scope: Namespaced
    names: {plural: widgets, kind: Widget}
    versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
