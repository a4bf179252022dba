# The differences that do not fail a run. src/deliberate.rs describes the format.
#
# The suite adds the fields `stage`, `client`, `frontend` and `protocol`.

- quote: A pod keeps its source address when it reaches another pod
  case: external=Cluster|host-port
  client: ^(pod|backend)-
  frontend: [external IP, load balancer, load balancer on the node, node address]
  mesh: sees the client
  except: sees (node-.|the client)
- quote: A client that routes the Service range to a node keeps its source address
  client: [outside]
  frontend: [cluster IP]
  mesh: sees the client
  except: sees (node-1|the client)
- quote: An unused port of a cluster IP rejects connections
  frontend: [unused port of a cluster IP]
  reference: [dropped]
  mesh: [refused]

- quote: A Service without endpoints rejects a node's own connections
  stage: [steady, no pod yet, "no pod yet, open flow", all are gone]
  case: endpoints=(none|unready|replaced)
  client: [node-1, host-2]
  frontend: [external IP, load balancer]
  reference: [dropped]
  mesh: [refused]
- quote: An open UDP flow is rejected once its last endpoint is gone
  stage: ["all are gone, open flow"]
  protocol: [UDP]
  reference: [dropped]
  mesh: [refused]
- quote: An open UDP flow is rejected once its last endpoint is gone
  stage: ["first is gone, open flow"]
  case: [replaced-host-port]
  protocol: [UDP]
  reference: [dropped]
  mesh: [refused]

- quote: A pod has a route to the Service range
  case: [route 10.43.0.0/16]
  mesh: ^via 10.42.0.1 dev eth0
- quote: A pod reaches its own subnet through its gateway
  case: [route 10.42.0.0/25, route 10.42.0.128/25]
  mesh: ^via 10.42.0.1 dev eth0
- quote: Pods use BBR congestion control
  case: ^route 10\.
  except: ' congctl bbr$'
