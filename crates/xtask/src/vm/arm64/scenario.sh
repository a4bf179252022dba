# shellcheck shell=bash
# Joins the arm64 machine to a native node, and tests them together. It runs in an empty network namespace.
# The arguments are the binaries for x86-64 and arm64, and kubectl.
mesh=$1
arm64_mesh=$2
kubectl=$3

# How long a step may take. Emulation on a busy host is very slow.
timeout_seconds=480
sandbox=arm64
data_dir=/var/lib/mesh-dev/$sandbox/node-1/data
export KUBECONFIG=/var/lib/mesh-dev/$sandbox/kubeconfig KUBECACHEDIR=$PWD/cache no_proxy='*' NO_PROXY='*'

kubectl() {
    command "$kubectl" --request-timeout=60s "$@"
}

# Repeats a command until it prints the first argument.
expect() {
    local expected=$1 deadline=$((SECONDS + timeout_seconds)) output
    shift

    until output=$("$@" 2> stderr) && [ "$output" = "$expected" ]; do
        if ((SECONDS > deadline)) || ! kill -0 "$qemu"; then
            echo "'$*' printed '$output' instead of '$expected': $(< stderr)" >&2
            kubectl get events --field-selector=type=Warning >&2
            exit 1
        fi
        sleep 3
    done
    echo "        $*: $output"
}

# Writes an image archive with a static busybox.
write_image() {
    local architecture=$1 busybox=$2 archive=$3 digest
    rm -rf image
    install -D "$busybox" image/layer/bin/busybox
    for applet in $(busybox --list | grep -vx busybox); do
        ln -s busybox "image/layer/bin/$applet"
    done
    tar -C image/layer -cf image/layer.tar bin

    digest=sha256:$(sha256sum image/layer.tar | cut -d ' ' -f 1)
    printf '{"os": "linux", "architecture": "%s", "config": {}, "rootfs": {"type": "layers", "diff_ids": ["%s"]}}' \
        "$architecture" "$digest" > image/config.json
    echo '[{"Config": "config.json", "RepoTags": ["example.local/busybox:1"], "Layers": ["layer.tar"]}]' \
        > image/manifest.json
    tar -C image -cf "$archive" manifest.json config.json layer.tar
}

clean_up() {
    [ -z "${qemu:-}" ] || kill "$qemu" || true
    "$mesh" dev down --name "$sandbox" > /dev/null
}

start_native_node() {
    ip link set lo up
    "$mesh" dev up --name "$sandbox" --nodes 1 > /dev/null
    write_image amd64 "$(command -v busybox)" image.tar
    "$mesh" image import image.tar --data-dir "$data_dir" > /dev/null
}

write_disk() {
    local peer
    peer=$(kubectl get node node-1 -o 'jsonpath={.status.addresses[?(@.type=="InternalIP")].address}')

    install -D "$arm64_mesh" root/test/mesh
    cp init.sh root/test
    echo "$peer" > root/test/peer
    echo "${peer%.*}.200/24" > root/test/address
    (umask 077 && "$mesh" token create --data-dir "$data_dir" | awk '/^mesh join/ { print $NF }' > root/test/token)
    write_image arm64 root/usr/bin/busybox root/test/image.tar

    rm -f disk.raw
    mkfs.ext4 -q -E lazy_journal_init -d root disk.raw 20G > /dev/null
}

boot() {
    local switch=mesh-$sandbox
    ip -netns "$switch" tuntap add guest mode tap
    ip -netns "$switch" link set guest master br0 up

    # This is the Raspberry Pi 5's CPU. It has no pointer authentication, which is slow to emulate.
    nsenter "--net=/run/netns/$switch" qemu-system-aarch64 -machine virt -cpu cortex-a76 -smp 2 -m 2048 \
        -display none -monitor none -no-reboot -serial file:console.log -kernel vmlinuz -initrd initrd \
        -append 'console=ttyAMA0 quiet panic=-1 mitigations=off' -drive file=disk.raw,format=raw,if=virtio,cache=unsafe \
        -netdev tap,id=lan,ifname=guest,script=no,downscript=no -device virtio-net-pci,netdev=lan,romfile= \
        -device virtio-rng-pci &
    qemu=$!

    expect 'arm64 True' kubectl get node arm64 \
        -o 'jsonpath={.status.nodeInfo.architecture} {.status.conditions[?(@.type=="Ready")].status}'
}

test_pods() {
    # The volume starts on the arm64 node. A DaemonSet ignores the cordon.
    kubectl cordon node-1
    kubectl create -f workloads.yaml
    expect 2 kubectl get daemonset web -o 'jsonpath={.status.numberReady}'

    for node in node-1 arm64; do
        kubectl label pods --selector app=web --field-selector "spec.nodeName=$node" "node=$node"
        kubectl expose "$(kubectl get pods --selector "node=$node" -o name)" --name "on-$node" --port 80
    done

    expect aarch64 kubectl logs service/on-arm64
    expect '16 kB' kubectl exec service/on-arm64 -- sed -n '/^KernelPageSize/ { s/.*: *//p; q }' /proc/self/smaps
    expect 2 kubectl exec service/on-arm64 -- sed -n 's/^Seccomp:\s*//p' /proc/self/status
    expect $((64 << 20)) kubectl exec service/on-arm64 -- cat /sys/fs/cgroup/memory.max
}

test_service() {
    local client=service/on-$1 url=http://on-$2 architecture=$3
    expect "$architecture" kubectl exec "$client" -- timeout 30 wget -qO- "$url"
    expect "$(seq 200000 | md5sum)" kubectl exec "$client" -- sh -c "timeout 50 wget -qO- $url/large | md5sum"
}

test_volume() {
    expect aarch64 kubectl exec writer-0 -- xargs -a starts
    kubectl uncordon node-1

    timeout "$timeout_seconds" "$mesh" volume move default/data-writer-0 --to node-1 --data-dir "$data_dir"
    expect 'aarch64 x86_64' kubectl exec writer-0 -- xargs -a starts

    timeout "$timeout_seconds" "$mesh" volume move default/data-writer-0 --to arm64 --data-dir "$data_dir"
    expect 'aarch64 x86_64 aarch64' kubectl exec writer-0 -- xargs -a starts
}

trap clean_up EXIT
start_native_node
write_disk
boot
test_pods
test_service node-1 arm64 aarch64
test_service arm64 node-1 x86_64
test_volume
