#!/bin/sh
# The functions of each suite's node.sh, which sets $logs before it reads this file.
#
# That script is the first process of new PID, mount and network namespaces, so its exit stops and unmounts everything.
[ $$ = 1 ] || { echo "run this script through cargo xtask compare" >&2; exit 2; }

: "${logs:?}"
data=$(dirname "$0")
address=10.250.0.1

# Repeats a command for up to two minutes until it succeeds.
await() {
    for _ in $(seq 400); do
        "$@" && return
        sleep 0.3
    done
    echo "timed out: $*; see the logs in $logs" >&2
    exit 2
}

# cover PATH TEXT: shows other content at a path, in this mount namespace only.
cover() {
    file=$(mktemp -p /run)
    printf '%b\n' "$2" >"$file"
    chmod 644 "$file"
    mount --bind "$file" "$1"
}

# Gives the node empty disks in memory.
mount_disks() {
    resolv_conf=$(readlink -m /etc/resolv.conf)
    for path in /run /var/lib /var/log /dev/shm; do
        mount -t tmpfs -o mode=755 node-disk $path
    done
    mount --make-rshared /

    # With systemd-resolved, the file was in the directory that is now hidden.
    case $resolv_conf in /run/*) install -D /dev/null "$resolv_conf" ;; esac
}

# Gives the node its address, on a link that leads nowhere.
add_link() {
    ip link set lo up
    ip link add eth0 type veth peer name unplugged
    ip address add $address/24 dev eth0
    ip link set unplugged up
    ip link set eth0 up
}

# start_containerd CONFIG
start_containerd() {
    containerd --config "$1" >"$logs/containerd.log" 2>&1 &
    await test -S /run/containerd/containerd.sock
}

# start_mesh FLAG...: starts $MESH_BIN, through $launcher if that is set, and writes /run/kubeconfig.
start_mesh() {
    "${launcher:-env}" "$MESH_BIN" up --config "$data/../mesh.yaml" "$@" >"$logs/mesh.log" 2>&1 &
    # shellcheck disable=SC2016 # The inner shell expands the variable.
    await sh -c '"$MESH_BIN" kubeconfig >/run/kubeconfig 2>/dev/null'
}

# start_kube_apiserver ADDRESS PORT FLAG...: starts etcd and kube-apiserver from the PATH. /run/reference gets an
# administrator's `kubeconfig`, `ca.crt`, and `admin.key`, which also signs service account tokens.
start_kube_apiserver() (
    host=$1
    port=$2
    shift 2
    log_dir=$(realpath "$logs")
    mkdir /run/reference
    cd /run/reference || exit

    certify ca -subj /CN=reference
    certify admin -subj /O=system:masters/CN=admin -CA ca.crt -CAkey ca.key \
        -addext basicConstraints=CA:FALSE -addext "subjectAltName=IP:$host"
    cat >kubeconfig <<END
apiVersion: v1
kind: Config
current-context: reference
contexts: [{name: reference, context: {cluster: reference, user: admin}}]
clusters:
- name: reference
  cluster:
    server: https://$host:$port
    certificate-authority-data: $(base64 -w0 ca.crt)
users:
- name: admin
  user:
    client-certificate-data: $(base64 -w0 admin.crt)
    client-key-data: $(base64 -w0 admin.key)
END

    etcd --data-dir etcd >"$log_dir/etcd.log" 2>&1 &
    kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address "$host" --secure-port "$port" \
        --tls-cert-file admin.crt --tls-private-key-file admin.key --client-ca-file ca.crt \
        --service-account-issuer https://kubernetes.default.svc --service-account-key-file admin.crt \
        --service-account-signing-key-file admin.key "$@" >"$log_dir/kube-apiserver.log" 2>&1 &
    await curl -fso /dev/null --cacert ca.crt --cert admin.crt --key admin.key "https://$host:$port/readyz"
)

# certify NAME FLAG...: writes NAME.key and NAME.crt.
certify() {
    name=$1
    shift
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 \
        -keyout "$name.key" -out "$name.crt" "$@" 2>"$name.log"
}
