#!/bin/sh
# node.sh LOG_DIR COMMAND...: starts a one-node cluster from $MESH_BIN, and runs COMMAND on the node.
#
# This is the first process of new PID, mount and network namespaces, so its exit stops and unmounts everything.
set -eu
[ $$ = 1 ] || { echo "run this script through cargo xtask compare" >&2; exit 2; }

logs=$1
shift
data=$(dirname "$0")

# Repeats a command for up to two minutes until it succeeds.
await() {
    for _ in $(seq 600); do
        "$@" && return
        sleep 0.2
    done
    echo "timed out: $*; see the logs in $logs" >&2
    exit 2
}

resolv_conf=$(readlink -m /etc/resolv.conf)
for path in /run /var/lib /var/log; do
    mount -t tmpfs -o mode=755 node-disk $path
done
mount --make-rshared /

# With systemd-resolved, the file was in the directory that is now hidden.
case $resolv_conf in /run/*) install -D /dev/null "$resolv_conf" ;; esac

ip link set lo up
ip link add eth0 type veth peer name unplugged
ip address add 10.250.0.1/24 dev eth0
ip link set unplugged up
ip link set eth0 up

# Backends and clients are local, but their addresses are not the node's.
for range in 192.0.2.0/24 198.51.100.0/24 203.0.113.0/24; do
    ip route add local $range dev lo
done

# No pod runs, but a node without a container runtime has no data plane.
printf 'version = 2\ndisabled_plugins = ["io.containerd.grpc.v1.cri"]\n' >/run/containerd.toml
containerd --config /run/containerd.toml >"$logs/containerd.log" 2>&1 &
await test -S /run/containerd/containerd.sock

"$MESH_BIN" up --config "$data/mesh.yaml" --name compare-ingress >"$logs/mesh.log" 2>&1 &
# shellcheck disable=SC2016 # The inner shell expands the variable.
await sh -c '"$MESH_BIN" kubeconfig >/run/kubeconfig 2>/dev/null'

# Not `exec`: this shell reaps the orphans of the namespace.
COMPARE_ISOLATED=1 "$@"
exit
