#!/bin/bash
# Runs upstream's control plane and one kubelet, the Node "old-1", until it is killed.
#
# Usage: upstream.sh DIR. It imports DIR/*.tar, writes DIR/admin.yaml and DIR/viewer.yaml, and prints "ready".
set -euo pipefail

# Every process, mount and link disappears with these namespaces. Their only route leads to the caller.
if [ $$ -ne 1 ]; then
    exec unshare --net --pid --fork --kill-child --mount-proc bash "$0" "$@" 3< /proc/self/ns/net
fi
cd "$1"

address=10.250.0.1
ip link set lo up
ip link add eth0 type veth peer name t-upstream netns /proc/1/fd/3
ip address add $address/30 dev eth0
ip link set eth0 up
nsenter --net=/proc/1/fd/3 sh -c 'ip address add 10.250.0.2/30 dev t-upstream && ip link set t-upstream up'

# The kubelet would otherwise change the host's sysctls, and write to its /var and /run.
for path in /proc/sys/vm /proc/sys/kernel; do
    mount --bind -o ro $path $path
done
for setting in vm/overcommit_memory=1 kernel/panic=10 kernel/panic_on_oops=1; do
    file=$(mktemp -p .)
    echo "${setting#*=}" > "$file"
    mount --bind "$file" "/proc/sys/${setting%=*}"
done
for path in /var/lib /var/log /run; do
    mount -t tmpfs none $path
done
mount --make-rshared /

openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=upstream \
    -addext subjectAltName=IP:$address -keyout server.key -out server.crt 2> openssl.log

for account in admin=system:masters viewer=viewers; do
    user=${account%=*}
    token=$(openssl rand -hex 16)
    echo "$token,$user,$user,${account#*=}" >> tokens.csv
    cat > "$user.yaml" << END
apiVersion: v1
kind: Config
current-context: old
contexts: [{name: old, context: {cluster: old, user: old}}]
clusters: [{name: old, cluster: {server: "https://$address:6443", certificate-authority: "$PWD/server.crt"}}]
users: [{name: old, user: {token: "$token"}}]
END
done

mkdir cni
cat > cni/10.conflist << END
{"cniVersion": "0.4.0", "name": "old",
 "plugins": [{"type": "ptp", "ipam": {"type": "host-local", "subnet": "10.250.1.0/24"}}]}
END

cat > containerd.toml << END
version = 2
root = "$PWD/containerd"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "mesh.test/pause:1"
restrict_oom_score_adj = true
disable_apparmor = true
cni = { bin_dir = "/usr/lib/cni", conf_dir = "$PWD/cni" }
END

cat > kubelet.yaml << END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
# Tolerates a host without CAP_SYS_RESOURCE.
featureGates: {KubeletInUserNamespace: true}
oomScoreAdj: 0
# Only the API server can reach this address.
address: 127.0.0.1
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
# Leaves the cgroups of other clusters' pods alone.
cgroupsPerQOS: false
enforceNodeAllocatable: []
failCgroupV1: false
failSwapOn: false
makeIPTablesUtilChains: false
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 100Mi}
resolvConf: ""
END

echo "127.0.0.1 localhost old-1" > hosts
mount --bind hosts /etc/hosts

start() {
    "$@" > "$1.log" 2>&1 &
}

start containerd --config containerd.toml
start etcd --data-dir /var/lib/etcd
start kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address $address \
    --tls-cert-file server.crt --tls-private-key-file server.key --token-auth-file tokens.csv \
    --authorization-mode RBAC --service-cluster-ip-range 10.43.0.0/16 --service-account-key-file server.crt \
    --service-account-issuer https://kubernetes.default.svc --service-account-signing-key-file server.key

for image in *.tar; do
    ctr --connect-timeout 60s --namespace k8s.io images import "$image" > /dev/null
done
curl --silent --fail --noproxy '*' --retry 240 --retry-delay 1 --retry-all-errors --cacert server.crt \
    --output readyz https://$address:6443/readyz

start kube-controller-manager --kubeconfig admin.yaml --leader-elect=false --secure-port 0 \
    --root-ca-file server.crt --service-account-private-key-file server.key --flex-volume-plugin-dir flex
start kube-scheduler --kubeconfig admin.yaml --leader-elect=false --secure-port 0
start kubelet --kubeconfig admin.yaml --config kubelet.yaml --hostname-override old-1 --node-ip $address \
    --root-dir "$PWD/kubelet" --volume-plugin-dir "$PWD/flex"

echo ready
wait
