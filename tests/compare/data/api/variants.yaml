# More starting points for mutations. Some optional fields are valid only together with others. In the minimal fixtures
# both servers reject every change to such a field, which hides any difference in how they validate it.
# `fields` lists the paths to mutate, including everything below them. The rules of fixtures.yaml apply here too.
- name: restart-rules
  fields: [".spec.containers[].restartPolicy", ".spec.initContainers[].restartPolicy"]
  object:
    apiVersion: v1
    kind: Pod
    spec:
      schedulerName: none
      automountServiceAccountToken: false
      containers: [{name: a, image: a, restartPolicy: Never, restartPolicyRules: &rules [{action: Restart, exitCodes: {operator: In, values: [1]}}]}]
      initContainers: [{name: b, image: a, restartPolicy: Never, restartPolicyRules: *rules}]
- name: sidecar
  fields: [".spec.initContainers"]
  object:
    apiVersion: v1
    kind: Pod
    spec:
      schedulerName: none
      automountServiceAccountToken: false
      resourceClaims: [{name: b, resourceClaimName: b}]
      volumes: [{name: b, emptyDir: {}}, {name: c, persistentVolumeClaim: {claimName: c}}]
      containers: [{name: a, image: a}]
      initContainers:
      - name: b
        image: a
        restartPolicy: Always
        env: [{name: A, valueFrom: {fileKeyRef: {volumeName: b, path: a, key: a}}}]
        envFrom: [{configMapRef: {name: a}}]
        resources: {limits: {cpu: "1", memory: 1Gi}, claims: [{name: b}]}
        resizePolicy: [{resourceName: cpu, restartPolicy: NotRequired}]
        volumeMounts: [{name: b, mountPath: /b, readOnly: true}]
        volumeDevices: [{name: c, devicePath: /dev/c}]
        livenessProbe: {httpGet: {port: 80}}
        readinessProbe: {grpc: {port: 80}}
        startupProbe: {exec: {command: [a]}}
        lifecycle: {postStart: {sleep: {seconds: 1}}, preStop: {httpGet: {port: 80}}}
        securityContext: {seccompProfile: {type: Localhost, localhostProfile: a}, appArmorProfile: {type: Localhost, localhostProfile: a}}
- name: placement
  fields: [.spec.topologySpreadConstraints, .spec.affinity.nodeAffinity, .spec.affinity.podAntiAffinity, .spec.tolerations, .spec.resourceClaims, .spec.dnsConfig, .spec.resources]
  object:
    apiVersion: v1
    kind: Pod
    metadata: {labels: {b: b}}
    spec:
      schedulerName: none
      automountServiceAccountToken: false
      containers: [{name: a, image: a}]
      resourceClaims: [{name: b, resourceClaimName: b}]
      resources: {limits: {cpu: "2"}, requests: {cpu: "1"}}
      dnsPolicy: None
      dnsConfig: {nameservers: [192.0.2.1]}
      tolerations: [{key: a, operator: Equal, value: b, effect: NoExecute, tolerationSeconds: 1}]
      topologySpreadConstraints: [{maxSkew: 1, topologyKey: a, whenUnsatisfiable: DoNotSchedule, labelSelector: &in {matchExpressions: [{key: a, operator: In, values: [a]}]}}]
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms: [&term {matchExpressions: [{key: a, operator: Gt, values: ["1"]}], matchFields: [{key: metadata.name, operator: In, values: [a]}]}]
          preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1, preference: *term}]
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: a, labelSelector: *in, namespaceSelector: *in}]
- name: load-balancer
  fields: [.spec, .status]
  object:
    apiVersion: v1
    kind: Service
    spec: {type: LoadBalancer, loadBalancerClass: example.com/none, externalTrafficPolicy: Local, sessionAffinity: ClientIP, ports: [{name: a, port: 80}]}
    status: {loadBalancer: {ingress: [{ip: 192.0.2.1, ports: [{port: 80, protocol: TCP}]}]}}
- name: external-name
  fields: [.spec]
  object: {apiVersion: v1, kind: Service, spec: {type: ExternalName, externalName: a.example.com}}
- name: headless
  fields: [.spec]
  object: {apiVersion: v1, kind: Service, spec: {clusterIP: None}}
- name: local
  fields: [.spec.local, .spec.nodeAffinity, .spec.volumeMode, .spec.mountOptions, .spec.persistentVolumeReclaimPolicy]
  object:
    apiVersion: v1
    kind: PersistentVolume
    spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, local: {path: /a}, nodeAffinity: {required: {nodeSelectorTerms: [*term]}}}
- name: claims
  fields: [.spec.volumeClaimTemplates]
  object:
    apiVersion: apps/v1
    kind: StatefulSet
    spec:
      replicas: 0
      selector: {matchLabels: {a: b}}
      template: {metadata: {labels: {a: b}}, spec: {containers: [{name: a, image: a}]}}
      volumeClaimTemplates: [{metadata: {name: a}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}]
- name: indexed
  fields: [.spec.successPolicy, .spec.podFailurePolicy, .spec.backoffLimit, .spec.maxFailedIndexes, .spec.completions, .spec.parallelism, .spec.podReplacementPolicy, .status]
  object:
    apiVersion: batch/v1
    kind: Job
    spec:
      managedBy: example.com/none
      completionMode: Indexed
      completions: 6
      backoffLimitPerIndex: 1
      successPolicy: {rules: [{succeededIndexes: "0-2"}]}
      podFailurePolicy: {rules: [{action: FailIndex, onExitCodes: {operator: In, values: [1]}}]}
      template: {spec: {restartPolicy: Never, containers: [{name: a, image: a}]}}
- name: annotations
  fields: [.spec]
  object:
    apiVersion: autoscaling/v1
    kind: HorizontalPodAutoscaler
    metadata:
      annotations:
        autoscaling.alpha.kubernetes.io/metrics: >-
          [{"type": "Resource", "resource": {"name": "memory", "targetAverageUtilization": 70}},
          {"type": "ContainerResource", "containerResource": {"name": "cpu", "container": "a", "targetAverageValue": "0.5"}},
          {"type": "Pods", "pods": {"metricName": "a", "targetAverageValue": 5, "selector": {"matchLabels": {"a": "b"}}}},
          {"type": "Object", "object": {"target": {"apiVersion": "v1", "kind": "Service", "name": "a"}, "metricName": "a", "averageValue": "2"}},
          {"type": "External", "external": {"metricName": "a", "metricSelector": {"matchLabels": {"a": "b"}}, "targetValue": "1k"}}]
        autoscaling.alpha.kubernetes.io/behavior: >-
          {"ScaleUp": {"SelectPolicy": "Max", "Policies": [{"Type": "Pods", "Value": 1, "PeriodSeconds": 15}]},
          "scaleDown": {"stabilizationWindowSeconds": 60, "selectPolicy": "Min", "policies": [{"type": "Percent", "value": 10, "periodSeconds": 60}]}}
    spec: {maxReplicas: 3, targetCPUUtilizationPercentage: 50, scaleTargetRef: &target {apiVersion: apps/v1, kind: Deployment, name: none}}
- name: resource
  fields: [".spec.metrics[].resource", .spec.behavior]
  object:
    apiVersion: autoscaling/v2
    kind: HorizontalPodAutoscaler
    spec:
      maxReplicas: 3
      scaleTargetRef: *target
      metrics: [{type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 50}}}]
      behavior: {scaleUp: &policies {policies: [{type: Pods, value: 1, periodSeconds: 15}]}, scaleDown: *policies}
- name: object
  fields: [".spec.metrics[].object", .spec.minReplicas]
  object:
    apiVersion: autoscaling/v2
    kind: HorizontalPodAutoscaler
    spec:
      maxReplicas: 3
      scaleTargetRef: *target
      metrics: [{type: Object, object: {describedObject: *target, metric: {name: a}, target: {type: Value, value: "1"}}}]
- name: external
  fields: [".spec.metrics[].external"]
  object:
    apiVersion: autoscaling/v2
    kind: HorizontalPodAutoscaler
    spec: {maxReplicas: 3, scaleTargetRef: *target, metrics: [{type: External, external: {metric: {name: a}, target: {type: Value, value: "1"}}}]}
- name: peers
  fields: [.spec.ingress, .spec.egress]
  object:
    apiVersion: networking.k8s.io/v1
    kind: NetworkPolicy
    spec:
      podSelector: {matchLabels: {compare: none}}
      ingress: [{ports: [{port: 1, endPort: 1001}], from: [{podSelector: *in, namespaceSelector: *in}]}]
      egress: [{ports: [{port: http}], to: [{ipBlock: {cidr: 192.0.0.0/16, except: [192.0.1.0/24]}}]}]
- name: parameters
  fields: [.spec.parameters]
  object:
    apiVersion: networking.k8s.io/v1
    kind: IngressClass
    spec: {controller: example.com/a, parameters: {apiGroup: example.com, kind: A, name: a, scope: Namespace, namespace: a}}
- name: allocated
  fields: [.status]
  object:
    apiVersion: resource.k8s.io/v1
    kind: ResourceClaim
    spec: {devices: {requests: [{name: b, exactly: {deviceClassName: a}}]}}
    status:
      allocation: {devices: {results: [{request: b, driver: a.example.com, pool: b, device: b}]}}
      devices: [{driver: a.example.com, pool: b, device: b, networkData: {ips: [192.0.2.1/24]}}]
- name: alternatives
  fields: [.spec.spec.devices]
  object:
    apiVersion: resource.k8s.io/v1
    kind: ResourceClaimTemplate
    spec:
      spec:
        devices:
          requests: [{name: b, firstAvailable: [{name: b, deviceClassName: a, selectors: [{cel: {expression: "true"}}]}]}]
          constraints: [{matchAttribute: example.com/a}]
          config: [{opaque: {driver: a.example.com, parameters: {a: b}}}]
- name: per-device
  fields: [.spec.devices]
  object:
    apiVersion: resource.k8s.io/v1
    kind: ResourceSlice
    spec:
      driver: a.example.com
      perDeviceNodeSelection: true
      pool: {name: a, generation: 1, resourceSliceCount: 1}
      devices:
      - name: a
        nodeSelector: {nodeSelectorTerms: [*term]}
        attributes: {a: {version: 1.0.0}}
        allowMultipleAllocations: true
        capacity: {a: {value: "8", requestPolicy: {default: "2", validRange: {min: "1", step: "1"}}}}
        bindingConditions: [a]
        bindingFailureConditions: [c]
- name: parameters
  fields: [.spec.paramRef, .spec.matchResources]
  object:
    apiVersion: admissionregistration.k8s.io/v1
    kind: ValidatingAdmissionPolicyBinding
    spec:
      policyName: none
      validationActions: [Deny]
      paramRef: {selector: *in, parameterNotFoundAction: Deny}
      matchResources: {resourceRules: &unused [{apiGroups: [none.example.com], apiVersions: [v1], resources: [a], operations: [CREATE]}]}
- name: annotations
  fields: [.spec.auditAnnotations, .spec.variables, .spec.matchConditions, .spec.paramKind]
  object:
    apiVersion: admissionregistration.k8s.io/v1
    kind: ValidatingAdmissionPolicy
    spec:
      matchConstraints: {resourceRules: *unused}
      paramKind: {apiVersion: v1, kind: ConfigMap}
      variables: [{name: a, expression: "1"}]
      matchConditions: [{name: a, expression: "true"}]
      auditAnnotations: [{key: a, valueExpression: "'a'"}]
- name: webhook
  fields: [.spec.conversion, ".spec.versions[].subresources", ".spec.versions[].additionalPrinterColumns", ".spec.versions[].selectableFields", ".spec.versions[].deprecat", ".spec.versions[].schema.openAPIV3Schema.x-kubernetes-validations"]
  object:
    apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata: {name: gadgets.compare.example.com}
    spec:
      group: compare.example.com
      scope: Namespaced
      names: {plural: gadgets, kind: Gadget}
      conversion: {strategy: Webhook, webhook: {conversionReviewVersions: [v1], clientConfig: {service: {namespace: none, name: none}}}}
      versions:
      - name: v1
        served: true
        storage: true
        deprecated: true
        selectableFields: [{jsonPath: .a}]
        additionalPrinterColumns: [{name: a, type: string, jsonPath: .a}]
        subresources: {status: {}, scale: {specReplicasPath: .spec.a, statusReplicasPath: .status.a}}
        schema: {openAPIV3Schema: {type: object, properties: {a: {type: string}}, x-kubernetes-validations: [{rule: has(self.a)}]}}
