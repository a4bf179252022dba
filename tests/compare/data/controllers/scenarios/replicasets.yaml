# Scaling, adoption and release by ReplicaSets and ReplicationControllers.
parts:
- &template {metadata: {labels: {app: web}}, spec: {containers: [{name: main, image: one}]}}
- &replicas {oneOf: [0, 1, 2, 4]}
- &create
  create: ReplicaSet/web
  with: {spec: {replicas: *replicas, selector: {matchLabels: {app: web}}, template: *template}}
- &legacy {metadata: {labels: {app: old}}, spec: {containers: [{name: main, image: one}]}}
setup:
- *create
- {create: ReplicationController/old, with: {spec: {replicas: *replicas, template: *legacy}}}
edits:
- *create
- {patch: "<ReplicaSet|ReplicationController>/*", with: {spec: {replicas: *replicas}}}
- {patch: "<ReplicaSet|ReplicationController>/*", with: {spec: {replicas: *replicas}}}
- {delete: "<ReplicaSet|ReplicaSet|ReplicationController>/*", with: {propagationPolicy: "<Orphan|Orphan|Foreground|Background>"}}
- {delete: Pod/*}
- {patch: Pod/*, with: {metadata: {labels: {app: other}}}}
- {patch: Pod/*, with: {metadata: {annotations: {oneOf: [{unready: "true"}, {unready: null}, {exit: "1"}]}}}}
- {patch: Pod/*, with: {metadata: {annotations: {controller.kubernetes.io/pod-deletion-cost: "<-1|1>"}}}}
# The pod is not scheduled, so it ranks below all others.
- {create: Pod/stray, with: {metadata: {labels: {app: "<web|old>"}}, spec: {containers: [{name: main, image: pending}]}}}
