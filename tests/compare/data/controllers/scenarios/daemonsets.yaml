# DaemonSets on nodes whose labels, taints and conditions change, and eviction by taints.
parts:
- &node {metadata: {labels: {case: CASE}}, status: {conditions: [{type: Ready, status: "True"}]}}
- &tolerations [{oneOf: [null, {key: example.com/taint, operator: Exists, effect: "<NoSchedule|NoExecute>"}]}]
- &spec {nodeSelector: {case: CASE}, tolerations: *tolerations, containers: [{name: main, image: "<one|two|three>"}]}
- &strategy
  oneOf:
  - {type: OnDelete, rollingUpdate: null}
  - {type: RollingUpdate, rollingUpdate: {maxSurge: 0, maxUnavailable: {oneOf: [1, 100%]}}}
  - {type: RollingUpdate, rollingUpdate: {maxSurge: {oneOf: [1, 100%]}, maxUnavailable: 0}}
- &create
  create: DaemonSet/agent
  with:
    spec:
      revisionHistoryLimit: {oneOf: [null, 1]}
      selector: {matchLabels: {app: agent}}
      updateStrategy: *strategy
      template: {metadata: {labels: {app: agent}}, spec: *spec}
setup:
- {create: Node/CASE-INDEX, times: 2, with: *node}
- - *create
  - {create: Pod/bare, with: {spec: {<<: *spec, nodeName: CASE-0}}}
edits:
- *create
- {create: Node/CASE-2, with: *node}
- {patch: DaemonSet/agent, with: {spec: {template: {spec: *spec}}}}
- {patch: DaemonSet/agent, with: {spec: {template: {spec: *spec}}}}
- {patch: DaemonSet/agent, with: {spec: {updateStrategy: *strategy}}}
- {patch: Node/*, with: {metadata: {labels: {case: {oneOf: [null, CASE]}}}}}
- {patch: Node/*, with: {spec: {taints: [{oneOf: [null, {key: example.com/taint, effect: "<NoSchedule|NoExecute>"}]}]}}}
- {patch: Node/*, with: {spec: {unschedulable: {oneOf: [true, false]}}}}
- patchStatus: Node/*
  with: {status: {conditions: [{type: Ready, status: "True"}, {type: "<Memory|Disk|PID>Pressure", status: "<True|False>"}]}}
- {patch: Pod/*, with: {metadata: {annotations: {exit: "1"}}}}
- {oneOf: [{delete: Pod/*}, {delete: DaemonSet/agent, with: {propagationPolicy: Orphan}}]}
