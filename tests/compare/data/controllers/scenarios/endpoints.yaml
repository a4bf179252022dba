# The Endpoints and EndpointSlices of Services with a selector.
parts:
- &http {name: http, port: 80, targetPort: {oneOf: [null, 8080, http, http]}, appProtocol: {oneOf: [null, http]}}
- &other {name: other, port: 53, protocol: "<TCP|UDP>", targetPort: {oneOf: [null, other]}}
- &ports [*http, {oneOf: [null, *other]}]
- &service
  metadata: {labels: {team: {oneOf: [null, red]}}}
  spec:
    selector: {app: "<web|web|db>"}
    clusterIP: {oneOf: [null, null, None]}
    publishNotReadyAddresses: {oneOf: [false, false, true]}
    ports: *ports
- &pod
  metadata:
    labels: {app: "<web|web|db>"}
    annotations: {unready: {oneOf: [null, null, "true"]}, linger: {oneOf: [null, "true"]}}
  spec:
    nodeName: "<east|west>"
    hostname: {oneOf: [null, host]}
    subdomain: {oneOf: [null, web]}
    containers:
    - name: main
      image: one
      ports:
      - {oneOf: [null, {name: http, containerPort: 8080}, {name: http, containerPort: 8081}]}
      - {oneOf: [null, {name: other, containerPort: 53, protocol: "<TCP|UDP>"}]}
setup:
- - {create: Pod/pINDEX, times: 4, with: *pod}
  - {create: Service/web, with: *service}
edits:
- {create: "Pod/p<4|5|6>", with: *pod}
- {delete: Pod/*}
- {patch: Pod/*, with: {metadata: {annotations: {unready: {oneOf: [null, "true"]}}}}}
- {patch: Pod/*, with: {metadata: {annotations: {oneOf: [{exit: "<0|1>"}, {linger: null}]}}}}
- {patch: Pod/*, with: {metadata: {labels: {app: "<web|db>"}}}}
- {create: "Service/<web|second>", with: *service}
- {create: Service/portless, with: {spec: {selector: {app: web}, clusterIP: None}}}
- {delete: Service/*, with: {propagationPolicy: "<Background|Foreground>"}}
- {patch: Service/*, with: {spec: {ports: *ports}}}
- {patch: Service/*, with: {spec: {selector: {oneOf: [null, {app: web}, {app: db}]}}}}
- {patch: Service/*, with: {spec: {publishNotReadyAddresses: {oneOf: [false, true]}}}}
- {patch: Service/*, with: {spec: {trafficDistribution: {oneOf: [null, PreferSameZone, PreferSameNode]}}}}
- {patch: Service/*, with: {spec: {oneOf: [{type: ExternalName, externalName: example.com}, {type: ClusterIP}]}}}
- {patch: Service/*, with: {metadata: {labels: {team: {oneOf: [null, blue]}}}}}
- {delete: "<Endpoints|EndpointSlice>/web*"}
- {patch: EndpointSlice/*, with: {endpoints: []}}
