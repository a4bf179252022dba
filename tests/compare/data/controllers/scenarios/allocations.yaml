# Cluster IPs, their IPAddress objects, and the repair of those. Upstream repairs when a Service changes.
parts:
- &service {spec: {clusterIP: "10.43.0.<1|2>NUMBER", type: "<ClusterIP|NodePort>", ports: [{port: 80}]}}
- &touch {metadata: {annotations: {touched: "<a|b|c|d><a|b|c|d><a|b|c|d><a|b|c|d>"}}}
setup:
- {create: Service/a, with: *service}
edits:
- {create: "Service/<a|b>", with: *service}
- {delete: Service/*}
- {patch: Service/*, with: {spec: {type: "<ClusterIP|NodePort>"}}}
- {patch: Service/*, with: {spec: {type: ExternalName, externalName: example.com}}}
- {patch: Service/*, with: {spec: {type: ClusterIP, externalName: null}}}
- - {delete: "IPAddress/10.43.0.<1|2>NUMBER"}
  - {patch: Service/a, with: *touch}
  - {patch: Service/b, with: *touch}
# An address that another program reserves.
- create: "IPAddress/10.43.0.<1|2>NUMBER"
  with: {spec: {parentRef: {group: example.com, resource: widgets, namespace: CASE, name: a}}}
# An address from a backup, whose Service has another one now.
- create: "IPAddress/10.43.0.<1|2>NUMBER"
  with:
    metadata: {labels: {ipaddress.kubernetes.io/managed-by: ipallocator.k8s.io, ipaddress.kubernetes.io/ip-family: IPv4}}
    spec: {parentRef: {resource: services, namespace: CASE, name: "<a|a|a|b>"}}
