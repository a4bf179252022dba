#!/bin/sh
# scenario.sh reference|mesh LOG_DIR NAME SEED: runs scenarios/NAME.sh on a new node with the default thresholds, and
# prints its facts. It needs the namespaces of node.sh. $TOOLS is the directory of the test plugins.
set -eu

side=$1
logs=$2
scenario=$3
seed=$4
exec 3>&1 >"$logs/scenario.log" 2>&1

# shellcheck source=tests/compare/data/common.sh
. "$(dirname "$0")/../common.sh"
# shellcheck source=tests/compare/data/kubelet/host.sh
. "$data/host.sh"
# shellcheck source=tests/compare/data/kubelet/registry.sh
. "$data/registry.sh"

export KUBECONFIG=/run/kubeconfig HOME=/run/home

# Every pod has this directory at the same path.
mkdir /run/shared

# All pods together get this much memory, so that they cannot exhaust the machine's.
pods_mib=600

# fact NAME VALUE
fact() {
    printf '%s\t%s\n' "$1" "$(printf %s "$2" | tr '\n' ' ')" >&3
}

# holds NAME SECONDS COMMAND...: records whether a command succeeds within a time.
holds() (
    name=$1
    deadline=$(($(date +%s) + $2))
    shift 2
    until "$@"; do
        [ "$(date +%s)" -lt $deadline ] || { fact "$name" no; return; }
        sleep 1
    done
    fact "$name" yes
)

# pick WORD...: prints one of the words, depending on the seed.
pick() {
    shift $(($(echo "$seed $scenario $*" | cksum | cut -d' ' -f1) % $#))
    echo "$1"
}

# Waits for two of the eviction manager's checks, to see that nothing more happens.
settle() {
    sleep 25
}

# add_disk PATH: mounts a new file system of 1 GiB.
add_disk() {
    image=$(mktemp -p /run)
    truncate -s 1G "$image"
    mkfs.ext4 -q -m 0 -N 20000 "$image"
    mkdir -p "$1"
    mount -o loop "$image" "$1"
}

# spare_mib PERCENT: prints how much must be written to leave that much of the node's disk free.
spare_mib() {
    df -m --output=size,avail /var/lib | awk -v percent="$1" 'NR == 2 {print int($2 - $1 * percent / 100)}'
}

has_free() {
    [ "$(spare_mib "$1")" -gt 0 ]
}

start_agent() {
    if [ "$side" = mesh ]; then
        start_mesh --name compare
    else
        "$KUBELET" --config /run/kubelet.yaml --kubeconfig $KUBECONFIG --node-ip $address >>"$logs/kubelet.log" 2>&1 &
    fi
    agent=$!
}

stop_agent() {
    kill -s "$(pick KILL TERM)" "$agent"
    wait "$agent" || true
}

start_node() {
    sed -E '/^(evictionHard|systemReserved|enableServer|authentication):/d' "$data/kubelet.yaml" >/run/kubelet.yaml
    cat >>/run/kubelet.yaml <<END
systemReserved: {memory: $(awk "/MemTotal/ {print \$2 - $pods_mib * 1024}" /proc/meminfo)Ki}
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
volumeStatsAggPeriod: 5s
END

    if [ "$side" = mesh ]; then
        start_containerd "$data/../containerd.toml"
    else
        # Mesh's API server cannot open streams to a kubelet.
        start_containerd "$data/containerd-reference.toml"
        start_kube_apiserver $address 6443 --allow-privileged --disable-admission-plugins ServiceAccount
        cp /run/reference/kubeconfig $KUBECONFIG
    fi

    start_agent
    await kubectl -n kube-system create configmap kubelet-config --from-file kubelet=/run/kubelet.yaml
    await kubectl get node compare
    kubectl wait --for condition=Ready node/compare --timeout 3m
}

# pod NAME SCRIPT [CONTAINER_FIELDS [SPEC_FIELDS]]: creates a pod. $repository and $volume replace the image and the
# volume at /volume. The script cannot contain single quotes.
pod() {
    kubectl create --validate=false -f - <<END
apiVersion: v1
kind: Pod
metadata: {name: $1}
spec: {
  nodeName: compare, terminationGracePeriodSeconds: 1, automountServiceAccountToken: false,
  volumes: [{name: shared, hostPath: {path: /run/shared}}, {name: volume, ${volume:-"emptyDir: {}"}}],
  containers: [{
    name: app, image: "$registry/${repository:-shell}:1", command: [sh, -c, '$2'],
    volumeMounts: [{name: shared, mountPath: /run/shared}, {name: volume, mountPath: /volume}], ${3:-}
  }], ${4:-}
  }
END
}

ready() {
    kubectl wait --for condition=Ready --timeout 3m pod "$@"
}

# field OBJECT JSONPATH
field() {
    kubectl get "$1" -o "jsonpath=$2"
}

# is OBJECT JSONPATH REGEX
is() {
    field "$1" "$2" | grep -Eq "$3"
}

has_eviction() {
    is pods '{.items[*].status.reason}' Evicted
}

# record_pods STAGE: records the phase, restarts and cause of failure of each pod.
record_pods() {
    status='{.status.phase} {.status.reason} restarts={.status.containerStatuses[*].restartCount}'
    cause='{.status.conditions[?(@.type=="DisruptionTarget")].reason} {.status.message}'
    field pods "{range .items[*]}{.metadata.name} $status $cause{'\n'}{end}" >/run/pods

    while read -r name state; do
        # The rest of the message has amounts. The kubelet counts the removal of a failed container as a restart.
        fact "pod $name $1" "$(echo "$state" | sed -E 's/ Threshold.*//; /^Failed/s/restarts=[0-9]*//; s/ +/ /g')"
    done </run/pods
}

# Records the pods, and how the node reports pressure.
record_pressure() {
    record_pods "after the pressure"
    fact conditions "$(field node/compare '{.status.conditions[?(@.status=="True")].type}')"
    fact events "$(field events '{range .items[?(@.reason=="EvictionThresholdMet")]}{.message}{"\n"}{end}' | sort -u)"
}

has_image() {
    if [ "$side" = mesh ]; then namespace=mesh; else namespace=k8s.io; fi
    ctr --namespace $namespace images list --quiet | grep -q "/$1:"
}

add_disk /var/lib
mkdir /var/lib/log
mount --bind /var/lib/log /var/log
start_registry

# shellcheck source=/dev/null
. "$data/scenarios/$scenario.sh"
