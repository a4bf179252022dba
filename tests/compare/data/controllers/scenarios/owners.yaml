# Owners, finalizers and the three kinds of deletion. Every dependent blocks its owners: see dependents.yaml.
parts:
- &finalizers {oneOf: [null, null, [example.com/hold]]}
- &role {kind: ClusterRole, name: CASE, uid: UID, blockOwnerDeletion: true}
- &widget {kind: Widget, name: "<a|b>", uid: UID, blockOwnerDeletion: true}
- &map {kind: ConfigMap, name: "<a|b|c>", uid: UID, blockOwnerDeletion: true}
- &of-widgets {metadata: {finalizers: *finalizers, ownerReferences: [*widget, {oneOf: [null, null, *role]}]}}
- &of-maps {metadata: {finalizers: *finalizers, ownerReferences: [*map, {oneOf: [null, null, *widget]}]}}
- &policy {propagationPolicy: "<Foreground|Foreground|Background|Orphan>"}
setup:
- - {create: ClusterRole/CASE, with: {metadata: {finalizers: *finalizers}}}
  - {create: Widget/a, with: {metadata: {finalizers: *finalizers}}}
  - {create: Widget/b, with: {metadata: {finalizers: {oneOf: [null, [orphan], [foregroundDeletion]]}}}}
- - {create: ConfigMap/a, with: *of-widgets}
  - {create: ConfigMap/b, with: *of-widgets}
  - {create: ConfigMap/c, with: *of-widgets}
- {create: Secret/sINDEX, times: 4, with: *of-maps}
edits:
- {delete: ClusterRole/CASE, with: *policy}
- {delete: Widget/*, with: *policy}
- {delete: Widget/*}
- {delete: "ConfigMap/<a|b|c>", with: *policy}
- {delete: Secret/*, with: *policy}
- {create: "Widget/<a|b>"}
- {create: "ConfigMap/<a|b|c>", with: *of-widgets}
- {create: "Secret/s<0|1|2|3|4|5>", with: *of-maps}
- {patch: Secret/*, with: {metadata: {ownerReferences: [*map]}}}
- {patch: "<Widget/*|ConfigMap/a|ConfigMap/b|Secret/*|ClusterRole/CASE>", with: {metadata: {finalizers: null}}}
# A cluster-scoped object cannot have a namespaced owner.
- {create: ClusterRole/CASE-misplaced, with: {metadata: {ownerReferences: [*widget]}}}
