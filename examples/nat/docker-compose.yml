# A public node, and two sites behind NAT routers. See README.md.
#
#   cloud ──── internet ──┬── home-router ──── home-1, home-2
#                         └── office-router ── office-1

x-image: &image
  image: mesh
  # Only cloud builds the image, because concurrent builds of one tag can fail with "already exists".
  pull_policy: never

# Masquerades the LAN and drops unsolicited packets, like a home router.
x-router: &router
  <<: *image
  cap_add: [NET_ADMIN]
  sysctls: {net.ipv4.ip_forward: 1}
  init: true
  restart: unless-stopped
  entrypoint:
    - sh
    - -ec
    - |
      ip route replace default via 198.19.0.1
      nft -f - <<EOF
      table ip router {
        chain input { type filter hook input priority filter; iif != lo ct state new drop; }
        chain forward { type filter hook forward priority filter; ip saddr != $$LAN ct state new drop; }
        chain postrouting { type nat hook postrouting priority srcnat; ip saddr $$LAN masquerade $$NAT_FLAGS; }
      }
      EOF
      exec sleep infinity

# The same settings as in the repository's main docker-compose.yml.
x-node: &node
  <<: *image
  cap_add: [ALL]
  cap_drop: [SYS_RESOURCE]
  security_opt: [seccomp=unconfined, apparmor=unconfined]
  devices: [/dev/net/tun]
  # A privileged pod may use every device, and cannot have more access than its node.
  device_cgroup_rules: ["a *:* rwm"]
  tmpfs: ["/run:exec"]
  restart: unless-stopped
  stop_grace_period: 30s
  healthcheck:
    test: [CMD, mesh, status, --wait, "1"]
    interval: 2s
    timeout: 5s
    retries: 60

x-behind-nat: &behind-nat
  <<: *node
  # Send everything through the site's router instead of Docker's gateway.
  entrypoint: [sh, -ec, "ip route replace default via $$ROUTER; exec node.sh"]
  volumes: ["join:/join:ro"]

services:
  cloud:
    <<: *node
    build:
      context: ../..
      args:
        BASE: ${BASE:-debian:bookworm-slim}
        BUILDER: ${BUILDER:-rust:1.100-bookworm}
        CARGO_PROFILE: ${CARGO_PROFILE:-fast}
    hostname: cloud
    environment: {MESH_FOUND: "yes", MESH_SHARED_DISK: "true"}
    networks: {internet: {ipv4_address: 198.19.0.10}}
    ports: ["127.0.0.1:6443:6443"]
    volumes: ["join:/join"]

  home-router:
    <<: *router
    environment: {LAN: 10.83.8.0/24}
    networks: {internet: {ipv4_address: 198.19.0.20}, home: {ipv4_address: 10.83.8.2}}
  home-1:
    <<: *behind-nat
    hostname: home-1
    environment: {ROUTER: 10.83.8.2, MESH_SEEDS: "198.19.0.10:7443", MESH_SHARED_DISK: "true"}
    networks: {home: {ipv4_address: 10.83.8.11}}
    depends_on: [home-router]
  home-2:
    <<: *behind-nat
    hostname: home-2
    environment: {ROUTER: 10.83.8.2, MESH_SEEDS: "198.19.0.10:7443", MESH_SHARED_DISK: "true"}
    networks: {home: {ipv4_address: 10.83.8.12}}
    depends_on: [home-router]

  # A strict NAT: it picks a random port for each destination, so traffic between the sites needs a relay.
  office-router:
    <<: *router
    environment: {LAN: 10.83.9.0/24, NAT_FLAGS: fully-random}
    networks: {internet: {ipv4_address: 198.19.0.30}, office: {ipv4_address: 10.83.9.2}}
  office-1:
    <<: *behind-nat
    hostname: office-1
    environment: {ROUTER: 10.83.9.2, MESH_SEEDS: "198.19.0.10:7443", MESH_SHARED_DISK: "true"}
    networks: {office: {ipv4_address: 10.83.9.11}}
    depends_on: [office-router]

volumes:
  join:

networks:
  # A range reserved for tests (RFC 2544), which Mesh treats as public.
  internet:
    ipam: {config: [{subnet: 198.19.0.0/24}]}
  home:
    ipam: {config: [{subnet: 10.83.8.0/24}]}
  office:
    ipam: {config: [{subnet: 10.83.9.0/24}]}
