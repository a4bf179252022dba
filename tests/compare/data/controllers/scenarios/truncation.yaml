# A Service with more pods than an Endpoints object lists, in two subsets.
maxCases: 1
setup:
- - create: Pod/aINDEX
    times: 700
    with:
      metadata: {labels: {app: web}, annotations: {unready: {oneOf: [null, "true"]}}}
      spec:
        nodeName: east
        automountServiceAccountToken: false
        containers: [{name: main, image: one, ports: [{name: http, containerPort: 80}]}]
  - create: Pod/bINDEX
    times: 310
    with:
      metadata: {labels: {app: web}}
      spec:
        nodeName: west
        automountServiceAccountToken: false
        containers: [{name: main, image: "<one|unready>", ports: [{name: http, containerPort: 81}]}]
- {create: Service/web, with: {spec: {selector: {app: web}, ports: [{port: 80, targetPort: http}]}}}
edits:
- {patch: Service/web, with: {spec: {publishNotReadyAddresses: {oneOf: [false, true]}}}}
- {delete: "Pod/<a|b>1<0|1|2|3>INDEX", times: 3}
