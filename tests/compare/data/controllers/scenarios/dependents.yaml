# Dependents that do not block their owner. In a foreground deletion, the reference reliably deletes them only while
# another dependent blocks the owner, so the Secret is released last.
maxCases: 4
parts:
- &held {finalizers: {oneOf: [null, [example.com/hold]]}}
- &owner {kind: Widget, name: a, uid: UID, blockOwnerDeletion: {oneOf: [null, false]}}
- &dependent {metadata: {<<: *held, ownerReferences: [*owner, {oneOf: [null, null, {kind: Widget, name: b, uid: UID}]}]}}
setup:
- - {create: Widget/a, with: {metadata: *held}}
  - {create: Widget/b}
- - {create: ConfigMap/dINDEX, times: 5, with: *dependent}
  - create: Secret/blocker
    with: {metadata: {finalizers: [example.com/hold], ownerReferences: [{<<: *owner, blockOwnerDeletion: true}]}}
- {delete: Widget/a, with: {propagationPolicy: "<Foreground|Foreground|Background|Orphan>"}}
edits:
- {patch: "<Widget/a|ConfigMap/d*|Secret/blocker>", with: {metadata: {finalizers: null}}}
- {create: "ConfigMap/d<5|6|7>", with: *dependent}
