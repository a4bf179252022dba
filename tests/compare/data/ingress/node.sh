#!/bin/sh
# node.sh LOG_DIR COMMAND...: starts a one-node cluster from $MESH_BIN, and runs COMMAND on the node.
set -eu

logs=$1
shift
# shellcheck source=tests/compare/data/common.sh
. "$(dirname "$0")/../common.sh"

# The transfers keep thousands of sockets open.
prlimit --pid $$ --nofile=16384:

mount_disks
add_link

# Backends and clients are local, but their addresses are not the node's.
for range in 192.0.2.0/24 198.51.100.0/24 203.0.113.0/24; do
    ip route add local $range dev lo
done

# No pod runs, but a node without a container runtime has no data plane.
start_containerd "$data/../containerd.toml"
start_mesh --name compare-ingress

# Not `exec`: this shell reaps the orphans of the namespace.
COMPARE_ISOLATED=1 "$@"
exit
