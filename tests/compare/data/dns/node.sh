#!/bin/sh
# node.sh LOG_DIR COMMAND...: starts a dual-stack Mesh node and a kube-apiserver, and runs COMMAND beside them.
set -eu

logs=$1
shift
# shellcheck source=tests/compare/data/common.sh
. "$(dirname "$0")/../common.sh"

mount_disks
add_link

# The addresses of CoreDNS and of the mock upstream server.
ip address add 192.0.2.10/32 dev lo
ip address add 192.0.2.53/32 dev lo
cover /etc/resolv.conf "nameserver 192.0.2.53"
echo "$address compare-dns" >/run/NodeHosts

services=10.43.0.0/16,fd43::/112
start_containerd "$data/../containerd.toml"
settings="serviceRanges: [$services]\npodRanges: [10.42.0.0/16, fd42::/48]"
cover "$data/../mesh.yaml" "$(cat "$data/../mesh.yaml")\n$settings"
start_mesh --name compare-dns
start_kube_apiserver "$address" 16443 --service-cluster-ip-range $services --endpoint-reconciler-type none

# Not `exec`: this shell reaps the orphans of the namespace.
COMPARE_ISOLATED=1 "$@"
exit
