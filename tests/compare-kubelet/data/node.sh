#!/bin/sh
# node.sh reference|mesh LOG_DIR COMMAND...: starts a one-node cluster, and runs COMMAND on the node.
#
# This is the first process of new PID, mount, network, UTS and IPC namespaces, so its exit stops and unmounts
# everything. $MESH_BIN and $KUBELET name the programs.
set -eu
[ $$ = 1 ] || { echo "run this script through cargo xtask compare" >&2; exit 2; }

side=$1
logs=$2
shift 2
data=$(dirname "$0")
address=10.250.0.1

# Shows other content at a path, in this mount namespace only.
cover() {
    file=$(mktemp -p /run)
    printf '%b\n' "$2" >"$file"
    chmod 644 "$file"
    mount --bind "$file" "$1"
}

# Repeats a command for up to two minutes until it succeeds.
await() {
    for _ in $(seq 240); do
        "$@" && return
        sleep 0.5
    done
    echo "timed out: $*" >&2
    exit 2
}

resolv_conf=$(readlink -m /etc/resolv.conf)
for path in /run /var/lib /var/log /dev/shm; do
    mount -t tmpfs -o mode=755 node-disk $path
done

# With systemd-resolved, the file was in the directory that is now hidden.
case $resolv_conf in /run/*) install -D /dev/null "$resolv_conf" ;; esac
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
mount --make-rshared /

ip link set lo up
ip link add eth0 type veth peer name unplugged
ip address add $address/24 dev eth0
ip link set unplugged up
ip link set eth0 up

mkdir -p /var/lib/kubelet/seccomp
echo '{"defaultAction": "SCMP_ACT_ALLOW"}' >/var/lib/kubelet/seccomp/allow.json

install -D "$data/cni.json" /run/cni/10.conflist
ptp=$(PATH=/usr/lib/cni:/usr/libexec/cni:/opt/cni/bin command -v ptp) ||
    { echo "no CNI plugins: install containernetworking-plugins" >&2; exit 2; }
ln -s "$(dirname "$ptp")" /run/cni/bin
containerd --config "$data/containerd-$side.toml" >"$logs/containerd.log" 2>&1 &
await test -S /run/containerd/containerd.sock

if [ "$side" = reference ]; then
    # In the kubelet's session, the API server would get too little CPU time, and statuses would lag.
    setsid "$MESH_BIN" up --config "$data/mesh.yaml" --name api --no-pods >"$logs/mesh.log" 2>&1 &
else
    "$MESH_BIN" up --config "$data/mesh.yaml" --name compare >"$logs/mesh.log" 2>&1 &
fi
# shellcheck disable=SC2016 # The inner shell expands the variable.
await sh -c '"$MESH_BIN" kubeconfig >/run/kubeconfig 2>/dev/null'

if [ "$side" = reference ]; then
    "$KUBELET" --config "$data/kubelet.yaml" --kubeconfig /run/kubeconfig --node-ip $address >"$logs/kubelet.log" 2>&1 &
fi

# Not `exec`: this shell reaps the orphans of the namespace.
"$@"
exit
