# The EndpointSlices of Endpoints that a user writes.
parts:
- &ports [{name: http, port: {oneOf: [80, 81]}, appProtocol: {oneOf: [null, http]}}, {oneOf: [null, {name: dns, port: 53}]}]
- &subsets
  - addresses:
    - {ip: "192.0.2.<1|2>", hostname: {oneOf: [null, host]}, nodeName: {oneOf: [null, east]}}
    - {oneOf: [null, {ip: "2001:db8::1"}]}
    notReadyAddresses: [{oneOf: [null, {ip: 192.0.2.3}]}]
    ports: *ports
  - {oneOf: [null, {addresses: [{ip: 192.0.2.4}], ports: {oneOf: [null, *ports]}}]}
- &service {spec: {clusterIP: {oneOf: [null, None]}, ports: [{name: http, port: 80}]}}
setup:
- - {create: Service/web, with: *service}
  - {create: Endpoints/web, with: {subsets: *subsets}}
edits:
- {create: Service/web, with: *service}
- {create: Endpoints/web, with: {subsets: *subsets}}
- {patch: Endpoints/web, with: {subsets: {oneOf: [null, *subsets, *subsets]}}}
- {patch: Endpoints/web, with: {metadata: {labels: {team: "<red|blue>"}}}}
- {patch: Endpoints/web, with: {metadata: {annotations: {note: {oneOf: [null, text]}}}}}
- {patch: Endpoints/web, with: {metadata: {labels: {endpointslice.kubernetes.io/skip-mirror: "<true|false>"}}}}
- {patch: Service/web, with: {spec: {selector: {oneOf: [null, null, {app: web}]}}}}
- {delete: "<Service|Endpoints|EndpointSlice>/web*"}
