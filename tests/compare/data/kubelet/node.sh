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

mount_disks
add_link

cover /etc/resolv.conf "nameserver $address\nsearch node.test\noptions timeout:1"
cover /etc/hosts "127.0.0.1 localhost\n$address compare"
hostname compare

# The kubelet would otherwise change these settings for the whole machine.
if [ "$side" = reference ]; then
    mount --bind -o ro /proc/sys/vm /proc/sys/vm
    mount --bind -o ro /proc/sys/kernel /proc/sys/kernel
    cover /proc/sys/vm/overcommit_memory 1
    cover /proc/sys/kernel/panic 10
    cover /proc/sys/kernel/panic_on_oops 1
fi

mkdir -p /var/lib/kubelet/seccomp
echo '{"defaultAction": "SCMP_ACT_ALLOW"}' >/var/lib/kubelet/seccomp/allow.json

install -D "$data/cni.json" /run/cni/10.conflist
ptp=$(PATH=/usr/lib/cni:/usr/libexec/cni:/opt/cni/bin command -v ptp) ||
    { echo "no CNI plugins: install containernetworking-plugins" >&2; exit 2; }
ln -s "$(dirname "$ptp")" /run/cni/bin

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
