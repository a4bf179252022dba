# Disruption budgets for pods with several kinds of controller, and evictions.
parts:
- &workload
  spec:
    replicas: {oneOf: [1, 2, 3]}
    selector: {matchLabels: {app: web, own: "true"}}
    template:
      metadata: {labels: {app: web, own: "true"}}
      spec: {containers: [{name: main, image: "<one|one|unready>"}]}
- &amount {oneOf: [0, 1, 2, 34%, 50%, 100%]}
- &limit {oneOf: [{minAvailable: *amount, maxUnavailable: null}, {minAvailable: null, maxUnavailable: *amount}]}
- &pod
  metadata:
    labels: {app: web}
    annotations: {linger: {oneOf: [null, "true"]}}
    ownerReferences: [{oneOf: [null, {kind: "<Widget|Widget|ConfigMap>", name: owner, uid: UID, controller: true}]}]
  spec: {containers: [{name: main, image: "<one|one|unready|pending>"}]}
setup:
- - {create: "<Deployment|ReplicaSet|StatefulSet>/web", with: *workload}
  - {create: Widget/owner, with: {spec: {replicas: 2}}}
  - {create: ConfigMap/owner}
- {create: PodDisruptionBudget/web, with: {spec: {selector: {matchLabels: {app: web}}, maxUnavailable: *amount}}}
edits:
- {patch: PodDisruptionBudget/web, with: {spec: *limit}}
- {patch: PodDisruptionBudget/web, with: {spec: {unhealthyPodEvictionPolicy: "<AlwaysAllow|IfHealthyBudget>"}}}
- {patch: PodDisruptionBudget/web, with: {spec: {selector: {oneOf: [null, {matchLabels: null}, {matchLabels: {app: web}}]}}}}
- {create: "Pod/<a|b|c>", with: *pod}
- {evict: Pod/*}
- {evict: Pod/*}
- {patch: Pod/*, with: {metadata: {annotations: {unready: {oneOf: [null, "true"]}}}}}
- {patch: "Pod/<a|b|c>", with: {metadata: {annotations: {exit: "0"}}}}
- {patch: "<Deployment|ReplicaSet|StatefulSet>/web", with: {spec: {replicas: {oneOf: [0, 2, 4]}}}}
