# Rollouts that finish or get stuck, rollbacks, pauses and scaling.
parts:
- &template {metadata: {labels: {app: web}}, spec: {containers: [{name: main, image: "<one|two|three|unready>"}]}}
- &replicas {oneOf: [0, 1, 3, 5]}
- &strategy
  oneOf:
  - {type: Recreate, rollingUpdate: null}
  - {type: RollingUpdate, rollingUpdate: {maxSurge: {oneOf: [1, 25%, 100%]}, maxUnavailable: {oneOf: [0, 1, 50%]}}}
  - {type: RollingUpdate, rollingUpdate: {maxSurge: 0, maxUnavailable: {oneOf: [1, 10%]}}}
- &create
  create: Deployment/web
  with:
    spec:
      replicas: *replicas
      revisionHistoryLimit: {oneOf: [null, 0, 1]}
      selector: {matchLabels: {app: web}}
      strategy: *strategy
      template: *template
setup:
- *create
edits:
- *create
- {patch: Deployment/web, with: {spec: {template: *template}}}
- {patch: Deployment/web, with: {spec: {template: *template}}}
- {patch: Deployment/web, with: {spec: {template: *template}}}
- {patch: Deployment/web, with: {spec: {replicas: *replicas}}}
- {patch: Deployment/web, with: {spec: {replicas: *replicas}}}
- {patch: Deployment/web, with: {spec: {strategy: *strategy}}}
- {patch: Deployment/web, with: {spec: {paused: {oneOf: [true, false, false]}}}}
- {patch: Deployment/web, with: {metadata: {annotations: {kubernetes.io/change-cause: "<first|second>"}}}}
- {delete: "<Pod|Pod|ReplicaSet>/*"}
- {oneOf: [{delete: Pod/*}, {delete: Deployment/web, with: {propagationPolicy: "<Orphan|Orphan|Foreground>"}}]}
