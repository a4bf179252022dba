# Jobs whose pods succeed, fail or are deleted, one at a time.
parts:
- &template {spec: {restartPolicy: Never, containers: [{name: main, image: one}]}}
- &policy
  rules: [{action: "<FailJob|Ignore|Count>", onExitCodes: {operator: In, values: [2]}}]
- &common
  parallelism: {oneOf: [1, 2, 3]}
  completions: {oneOf: [2, 4]}
  suspend: {oneOf: [false, false, false, true]}
  podFailurePolicy: {oneOf: [null, *policy]}
  template: *template
- &create
  create: Job/work
  with:
    spec:
      oneOf:
      - {<<: *common, backoffLimit: {oneOf: [0, 2, 6]}}
      - {<<: *common, completions: null}
      - {<<: *common, completionMode: Indexed, successPolicy: {oneOf: [null, {rules: [{succeededIndexes: "0-1", succeededCount: 1}]}]}}
      - {<<: *common, completionMode: Indexed, backoffLimitPerIndex: {oneOf: [0, 1]}, maxFailedIndexes: {oneOf: [null, 1]}}
setup:
- *create
edits:
- *create
- {patch: Pod/*, matching: Running, with: {metadata: {annotations: {exit: "0"}}}}
- {patch: Pod/*, matching: Running, with: {metadata: {annotations: {exit: "0"}}}}
- {patch: Pod/*, matching: Running, with: {metadata: {annotations: {exit: "<0|1|2>"}}}}
- {patch: Pod/*, matching: Running, with: {metadata: {annotations: {exit: "<1|2>"}}}}
- {patch: Job/work, with: {spec: {suspend: {oneOf: [true, false, false]}}}}
- {patch: Job/work, with: {spec: {parallelism: {oneOf: [0, 3]}}}}
- {oneOf: [{patch: Job/work, with: {spec: {ttlSecondsAfterFinished: 0}}}, {delete: Job/work, with: {propagationPolicy: "<Orphan|Background>"}}]}
