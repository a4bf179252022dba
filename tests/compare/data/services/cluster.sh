#!/bin/sh
# cluster.sh reference|mesh LOG_DIR COMMAND...: starts a two-node cluster, and runs COMMAND beside its nodes.
#
# This is the first process of new PID, mount and network namespaces, so its exit stops and unmounts everything. Its own
# network namespace is the nodes' default gateway, which forwards nothing, and the client outside the cluster.
# $MESH_BIN names Mesh, $IMAGE is the archive of the pods' image, and the reference's programs are on the PATH.
set -eu

export side="$1" logs="$2"
shift 2
# shellcheck source=tests/compare/data/common.sh
. "$(dirname "$0")/../common.sh"
router=10.250.0.254

mount_disks
cover /etc/resolv.conf "nameserver $router"
mkdir /run/shared

# A kubelet would otherwise change these settings for the whole machine.
mount --bind -o ro /proc/sys/vm /proc/sys/vm
mount --bind -o ro /proc/sys/kernel /proc/sys/kernel
cover /proc/sys/vm/overcommit_memory 1
cover /proc/sys/kernel/panic 10
cover /proc/sys/kernel/panic_on_oops 1

ip link set lo up
ip link add lan up type bridge
ip address add $router/24 dev lan
sysctl -qw net.ipv4.ip_forward=0 net.ipv4.conf.all.accept_redirects=0 net.ipv4.conf.lan.accept_redirects=0

# The Service range, external IPs and load balancer addresses.
ip route add 10.43.0.0/16 via 10.250.0.1
ip route add 198.51.100.0/24 via 10.250.0.1

if [ "$side" = reference ]; then
    for program in etcd kube-apiserver kube-controller-manager kube-proxy kubelet iptables; do
        command -v $program >/dev/null || { echo "$program is not on the PATH" >&2; exit 2; }
    done

    start_kube_apiserver $router 6443 --service-cluster-ip-range 10.43.0.0/16
    cp /run/reference/kubeconfig /run/shared
    kube-controller-manager --kubeconfig /run/shared/kubeconfig --leader-elect=false --secure-port 0 \
        --kube-api-qps 500 --controllers endpointslice,serviceaccount >"$logs/kube-controller-manager.log" 2>&1 &
fi

for number in 1 2; do
    ip netns add node-$number
    ip link add port$number up master lan type veth peer name eth0 netns node-$number
    nsenter --net=/run/netns/node-$number unshare --mount --uts sh "$data/node.sh" $number \
        >"$logs/node-$number.log" 2>&1 &
done

# Not `exec`: this shell reaps the orphans of the namespace.
"$@"
exit
