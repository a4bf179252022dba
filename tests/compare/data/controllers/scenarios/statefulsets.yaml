# Ordered and parallel pods, partitions, and the retention of claims.
parts:
- &template {metadata: {labels: {app: db}}, spec: {containers: [{name: main, image: "<one|two|three|unready>"}]}}
- &replicas {oneOf: [0, 1, 2, 3]}
- &strategy
  oneOf:
  - {type: OnDelete, rollingUpdate: null}
  - {type: RollingUpdate, rollingUpdate: {partition: {oneOf: [0, 0, 1, 2]}}}
- &retention {whenDeleted: "<Retain|Delete>", whenScaled: "<Retain|Delete>"}
- &create
  create: StatefulSet/db
  with:
    spec:
      replicas: *replicas
      serviceName: db
      podManagementPolicy: "<OrderedReady|Parallel>"
      revisionHistoryLimit: {oneOf: [null, 1]}
      selector: {matchLabels: {app: db}}
      updateStrategy: *strategy
      persistentVolumeClaimRetentionPolicy: *retention
      template: *template
      volumeClaimTemplates:
      - metadata: {name: data, labels: {team: red}}
        spec: {storageClassName: CASE, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
setup:
- *create
edits:
- *create
- {patch: StatefulSet/db, with: {spec: {template: *template}}}
- {patch: StatefulSet/db, with: {spec: {template: *template}}}
- {patch: StatefulSet/db, with: {spec: {replicas: *replicas}}}
- {patch: StatefulSet/db, with: {spec: {replicas: *replicas}}}
- {patch: StatefulSet/db, with: {spec: {updateStrategy: *strategy}}}
- {patch: StatefulSet/db, with: {spec: {persistentVolumeClaimRetentionPolicy: *retention}}}
- {patch: StatefulSet/db, with: {spec: {ordinals: {start: {oneOf: [0, 1]}}}}}
- {patch: Pod/*, with: {metadata: {annotations: {oneOf: [{unready: "true"}, {unready: null}, {exit: "<0|1>"}]}}}}
- {delete: Pod/*}
- {oneOf: [{delete: Pod/*}, {delete: StatefulSet/db, with: {propagationPolicy: "<Orphan|Background>"}}]}
