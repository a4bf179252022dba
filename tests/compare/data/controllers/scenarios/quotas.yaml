# The usage of quotas, and the requests that they reject.
parts:
- &amounts {cpu: "<100m|250m|1>", memory: "<64Mi|100M|1Gi>", ephemeral-storage: {oneOf: [null, 1Gi]}}
- &pod
  metadata: {annotations: {linger: {oneOf: [null, "true"]}}}
  spec:
    terminationGracePeriodSeconds: 3600
    activeDeadlineSeconds: {oneOf: [null, 3600]}
    priorityClassName: {oneOf: [null, high]}
    initContainers: [{oneOf: [null, {name: init, image: one, restartPolicy: {oneOf: [null, Always]}, resources: {limits: *amounts}}]}]
    containers:
    - name: main
      image: one
      resources: {oneOf: [null, {requests: *amounts}, {limits: *amounts}, {limits: {example.com/gpu: 1}}]}
- &compute
  pods: "<2|10>"
  requests.cpu: {oneOf: [null, "2"]}
  limits.memory: {oneOf: [null, null, 3Gi]}
- &hard
  pods: "<3|10>"
  count/pods: "10"
  memory: {oneOf: [null, null, 4Gi]}
  requests.ephemeral-storage: 10Gi
  requests.example.com/gpu: "2"
  services: "<1|5>"
  services.nodeports: "<2|5>"
  services.loadbalancers: "1"
  configmaps: "<2|5>"
  count/widgets.example.com: "<1|5>"
  count/unknown.example.com: {oneOf: [null, null, "1"]}
  persistentvolumeclaims: "5"
  requests.storage: "<2Gi|10G>"
  resourcequotas: "5"
  gold.storageclass.storage.k8s.io/requests.storage: 3Gi
- &scoped
  spec:
    oneOf:
    - {hard: {pods: "2"}, scopes: ["<BestEffort|NotBestEffort>"]}
    - {hard: *compute, scopes: ["<Terminating|NotTerminating>"]}
    - {hard: *compute, scopeSelector: {matchExpressions: [{scopeName: PriorityClass, operator: "<In|NotIn>", values: [high]}]}}
setup:
- {create: Pod/pINDEX, times: 2, with: *pod}
- {create: ResourceQuota/all, with: {spec: {hard: *hard}}}
- {create: ResourceQuota/scoped, with: *scoped}
edits:
- {create: "Pod/p<2|3|4|5>", with: *pod}
- {create: "Pod/p<2|3|4|5>", with: *pod}
- {patch: Pod/*, with: {metadata: {annotations: {oneOf: [{exit: "<0|1>"}, {linger: null}]}}}}
- {patch: Pod/*, with: {spec: {activeDeadlineSeconds: 3000}}}
- create: "Service/<a|b>"
  with: {spec: {type: "<ClusterIP|NodePort|LoadBalancer>", ports: [{name: a, port: 80}, {oneOf: [null, {name: b, port: 81}]}]}}
- {patch: Service/*, with: {spec: {type: "<ClusterIP|NodePort>"}}}
- create: "PersistentVolumeClaim/<a|b|c>"
  with: {spec: {storageClassName: "<gold|silver>", accessModes: [ReadWriteOnce], resources: {requests: {storage: "<1Gi|1500M>"}}}}
- {create: "<ConfigMap|Widget>/<a|b>"}
- {delete: "<Pod|Pod|Service|PersistentVolumeClaim|Widget|ConfigMap>/*"}
- {patch: ResourceQuota/all, with: {spec: {hard: *hard}}}
- {patchStatus: ResourceQuota/*, with: {status: {used: {pods: "7"}}}}
