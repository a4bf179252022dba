#!/bin/sh
# node.sh reference|mesh LOG_DIR COMMAND...: starts a one-node cluster, and runs COMMAND on the node.
#
# It also needs new UTS and IPC namespaces. $MESH_BIN and $KUBELET name the programs.
set -eu

side=$1
logs=$2
shift 2
# shellcheck source=tests/compare/data/common.sh
. "$(dirname "$0")/../common.sh"
# shellcheck source=tests/compare/data/kubelet/host.sh
. "$data/host.sh"

mkdir -p /var/lib/kubelet/seccomp
echo '{"defaultAction": "SCMP_ACT_ALLOW"}' >/var/lib/kubelet/seccomp/allow.json

if [ "$side" = mesh ]; then
    start_containerd "$data/../containerd.toml"
    start_mesh --name compare
else
    start_containerd "$data/containerd-reference.toml"
    # In the kubelet's session, the API server would get too little CPU time, and statuses would lag.
    launcher=setsid start_mesh --name api --no-pods
    "$KUBELET" --config "$data/kubelet.yaml" --kubeconfig /run/kubeconfig --node-ip $address >"$logs/kubelet.log" 2>&1 &
fi

# Not `exec`: this shell reaps the orphans of the namespace.
"$@"
exit
