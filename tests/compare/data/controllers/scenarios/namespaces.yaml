# The objects that every namespace gets, and the deletion of a namespace with objects that resist it.
parts:
- &held {metadata: {finalizers: {oneOf: [null, [example.com/hold], [example.com/hold, example.com/other]]}}}
- &release {metadata: {finalizers: null}}
setup:
- - {create: ConfigMap/a, with: *held}
  - {create: Widget/wINDEX, times: 2, with: *held}
  - create: PersistentVolumeClaim/data
    with: {spec: {storageClassName: CASE, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
  - create: Pod/a
    with:
      metadata: {finalizers: {oneOf: [null, null, [example.com/hold]]}}
      spec:
        terminationGracePeriodSeconds: 2
        containers: [{name: main, image: one}]
        volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
  - {create: Service/web, with: {spec: {selector: {app: web}, ports: [{port: 80}]}}}
- {delete: "<ServiceAccount/default|ConfigMap/kube-root-ca.crt>"}
- {patch: ConfigMap/kube-root-ca.crt, with: {data: {oneOf: [{ca.crt: null}, {other: text}]}}}
- {oneOf: [{delete: Namespace/CASE}, {delete: Namespace/CASE, with: {propagationPolicy: "<Foreground|Orphan>"}}]}
edits:
- {patch: "<Pod/a|ConfigMap/a>", with: *release}
- {patch: Widget/*, with: *release}
- {create: Secret/late}
