#!/bin/sh
# node.sh 1|2: runs one node for cluster.sh, in the node's own network, mount and UTS namespaces.
set -eu
: "${side:?run this script through cargo xtask compare}" "${logs:?}"

number=$1
other=$((3 - number))
name=services-$number
address=10.250.0.$number
data=$(dirname "$0")
kubeconfig=/run/shared/kubeconfig

# The comparison has a deadline, and then ends all processes.
await() {
    until "$@"; do sleep 1; done
}

prepare_host() {
    hostname "$name"
    for path in /run/containerd /run/mesh /run/cni /run/netns /var/lib /var/log; do
        mkdir -p $path
        mount -t tmpfs -o mode=755 node-disk $path
    done
    mount --make-rshared /

    ip link set lo up
    ip link set eth0 up
    ip address add "$address/24" dev eth0
    ip route add default via 10.250.0.254

    # A rate limit would turn some rejections into drops, and an expiry would hide a stale UDP flow.
    sysctl -qw net.ipv4.icmp_ratemask=0
    sysctl -qw net.netfilter.nf_conntrack_udp_timeout=3600 net.netfilter.nf_conntrack_udp_timeout_stream=3600

    [ "$side" = mesh ] && config=../containerd.toml || config=containerd-reference.toml
    containerd --config "$data/$config" >"$logs/containerd-$number.log" 2>&1 &
    await test -S /run/containerd/containerd.sock
}

# The effect of flannel, with a route instead of a tunnel.
connect_pods() {
    bridge=$(PATH=/usr/lib/cni:/usr/libexec/cni:/opt/cni/bin command -v bridge)
    ln -s "$(dirname "$bridge")" /run/cni/bin
    sed "s/NUMBER/$((number - 1))/" "$data/cni.json" >/run/cni/10.conflist

    sysctl -qw net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=1
    ip route add "10.42.$((other - 1)).0/24" via "10.250.0.$other"
    iptables -t nat -A POSTROUTING -d "10.42.$((number - 1)).0/24" -j RETURN
    iptables -t nat -A POSTROUTING -s 10.42.0.0/16 ! -d 10.42.0.0/16 -j MASQUERADE
    iptables -t nat -A POSTROUTING ! -s 10.42.0.0/16 -d 10.42.0.0/16 -j MASQUERADE
}

run_reference() {
    connect_pods
    await ctr --namespace k8s.io images import "$IMAGE"

    # The zeros keep kube-proxy from changing the machine's settings.
    kube-proxy --kubeconfig $kubeconfig --proxy-mode iptables --cluster-cidr 10.42.0.0/16 --oom-score-adj 0 \
        --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0 \
        >"$logs/kube-proxy-$number.log" 2>&1 &
    kubelet --config "$data/kubelet.yaml" --kubeconfig $kubeconfig --node-ip "$address" \
        --cgroup-root "/mesh-compare-$name" &
}

run_mesh() {
    config=/var/lib/mesh.yaml
    sed "s/10.250.0.1/$address/" "$data/../mesh.yaml" >$config
    echo 'allowExternalIps: true' >>$config

    if [ "$number" = 1 ]; then
        "$MESH_BIN" up --config $config &
        await "$MESH_BIN" kubeconfig >$kubeconfig
        await "$MESH_BIN" token create >/run/mesh/token
        grep 'mesh join' /run/mesh/token >/run/shared/token
    else
        await test -s /run/shared/token
        "$MESH_BIN" join 10.250.0.1:7443 --token-file /run/shared/token --config $config &
    fi
    await "$MESH_BIN" image import "$IMAGE"
}

prepare_host
if [ "$side" = mesh ]; then run_mesh; else run_reference; fi
touch "/run/shared/started-$number"
wait
