# Aggregated roles, and the Secrets of ServiceAccounts.
parts:
- &rules [{apiGroups: [""], resources: ["<pods|secrets>"], verbs: ["<get|list>"]}, {oneOf: [null, {nonResourceURLs: [/a], verbs: [get]}]}]
- &part {metadata: {labels: {part: "CASE-<a|b>"}}, rules: *rules}
- &aggregate {aggregationRule: {clusterRoleSelectors: [{matchLabels: {part: "CASE-<a|b>"}}, {oneOf: [null, {matchLabels: {part: CASE-b}}]}]}}
- &token {type: kubernetes.io/service-account-token, metadata: {annotations: {kubernetes.io/service-account.name: "<default|robot>"}}}
setup:
- - {create: ClusterRole/CASE-partINDEX, times: 3, with: *part}
  - {create: ClusterRole/CASE-all, with: *aggregate}
  - {create: ServiceAccount/robot, with: {secrets: [{name: a}]}}
edits:
- {patch: ClusterRole/CASE-part*, with: *part}
- {patch: ClusterRole/CASE-all, with: {oneOf: [*aggregate, {rules: *rules}]}}
- {delete: ClusterRole/CASE-part*}
- {create: "Secret/<a|b>", with: *token}
- {create: "Secret/<a|b>", with: *token}
- {patch: Secret/*, with: {data: {oneOf: [{token: null}, {ca.crt: null}, {namespace: null}]}}}
- {delete: "<Secret|ServiceAccount>/*"}
- {create: ServiceAccount/robot}
