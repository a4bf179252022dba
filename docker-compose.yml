# Five Mesh nodes as containers on one machine:
#
#   docker compose -p mesh up --build --wait
#   (umask 077 && docker compose -p mesh exec -T node-1 mesh kubeconfig --server https://127.0.0.1:6443 > kubeconfig)
#   kubectl --kubeconfig kubeconfig get nodes
#
# Every node serves the API: node-1 at 127.0.0.1:6443, node-2 at 127.0.0.1:6444, and so on. You can kill any of them.
#
# To inject a fault, run as root:
#
#   mesh chaos kill|pause|partition|loss|delay|bandwidth|slow-disk|clock node-2 --compose mesh
#
# `mesh chaos heal --compose mesh` removes the faults, and `docker compose -p mesh down --volumes` deletes the cluster.

x-node: &node
  image: mesh
  # Only node-1 builds the image, because concurrent builds of one tag can fail with "already exists".
  pull_policy: never
  # Like `privileged`, but without SYS_RESOURCE, which some hosts cannot grant.
  cap_add: [ALL]
  cap_drop: [SYS_RESOURCE]
  security_opt: [seccomp=unconfined, apparmor=unconfined]
  devices: [/dev/net/tun]
  # A privileged pod may use every device, and cannot have more access than its node.
  device_cgroup_rules: ["a *:* rwm"]
  # Runtime state must not survive a restart.
  tmpfs: ["/run:exec"]
  # Marks these as test nodes, so that `mesh chaos` may inject faults.
  labels: {mesh.chaos: allowed}
  restart: unless-stopped
  stop_grace_period: 30s
  healthcheck:
    test: [CMD, mesh, status, --wait, "1"]
    interval: 2s
    timeout: 5s
    retries: 60
  # The nodes start in any order, and form one cluster (docs/install/fleet.md).
  entrypoint:
    - sh
    - -ec
    - |
      MESH_JOIN_TOKEN=$$(cat /usr/local/share/mesh-demo-token)
      export MESH_JOIN_TOKEN MESH_JOIN_ADDRESSES="[node-1, node-2, node-3]"
      exec /usr/local/bin/node.sh
  environment:
    MESH_CHAOS_HOOKS: /run/mesh/chaos-hooks.json
    # Otherwise a host whose disk is 90% full runs no pods.
    MESH_SHARED_DISK: "true"

services:
  node-1:
    <<: *node
    build:
      context: .
      args:
        BASE: ${BASE:-debian:bookworm-slim}
        BUILDER: ${BUILDER:-rust:1.100-bookworm}
        CARGO_PROFILE: ${CARGO_PROFILE:-fast}
    hostname: node-1
    networks: {mesh: {ipv4_address: 10.83.7.11}}
    ports: ["127.0.0.1:6443:6443"]
    volumes: ["node-1:/var/lib/mesh", "images-1:/var/lib/containerd"]
  node-2:
    <<: *node
    hostname: node-2
    networks: {mesh: {ipv4_address: 10.83.7.12}}
    ports: ["127.0.0.1:6444:6443"]
    volumes: ["node-2:/var/lib/mesh", "images-2:/var/lib/containerd"]
  node-3:
    <<: *node
    hostname: node-3
    networks: {mesh: {ipv4_address: 10.83.7.13}}
    ports: ["127.0.0.1:6445:6443"]
    volumes: ["node-3:/var/lib/mesh", "images-3:/var/lib/containerd"]
  node-4:
    <<: *node
    hostname: node-4
    networks: {mesh: {ipv4_address: 10.83.7.14}}
    ports: ["127.0.0.1:6446:6443"]
    volumes: ["node-4:/var/lib/mesh", "images-4:/var/lib/containerd"]
  node-5:
    <<: *node
    hostname: node-5
    networks: {mesh: {ipv4_address: 10.83.7.15}}
    ports: ["127.0.0.1:6447:6443"]
    volumes: ["node-5:/var/lib/mesh", "images-5:/var/lib/containerd"]

volumes:
  node-1:
  node-2:
  node-3:
  node-4:
  node-5:
  images-1:
  images-2:
  images-3:
  images-4:
  images-5:

networks:
  mesh:
    ipam: {config: [{subnet: 10.83.7.0/24}]}
