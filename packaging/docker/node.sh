#!/bin/sh
# Entry point of a node's container. Starts containerd and mesh, and runs until the container is stopped.
#
# With MESH_JOIN_TOKEN and MESH_JOIN_ADDRESSES, all nodes have the same settings (docs/install/fleet.md). That takes two nodes
# that every node can dial. If there is only one, as in examples/nat, share a volume at /join, and set:
#
#   MESH_FOUND=yes          create the cluster, and publish a join token in /join
#   MESH_SEEDS="a:7443 ..." join through these members, with the token in /join
#
# A node that is already a member resumes.
set -eu

token=/join/token
cgroups=/sys/fs/cgroup

# Waits up to a minute for a command to succeed.
await() {
    tries=0
    until "$@" > /dev/null 2>&1; do
        tries=$((tries + 1))
        [ $tries -lt 300 ] || { echo "node.sh: gave up waiting for: $*" >&2; exit 1; }
        sleep 0.2
    done
}

# Publishes a join token, and renews it well before it expires. The rename makes each update atomic.
offer() {
    await mesh status
    while :; do
        mesh token create | sed -n 's/.*--token \([^ ]*\).*/\1/p' > $token.new && mv $token.new $token
        sleep 43200
    done
}

start() {
    if [ "$(mesh machine-state)" = member ] || [ -n "${MESH_JOIN_ADDRESSES:-}" ]; then
        exec mesh up
    elif [ "${MESH_FOUND:-}" = yes ]; then
        offer &
        exec mesh up
    fi
    await test -s $token
    MESH_TOKEN=$(cat $token)
    export MESH_TOKEN
    # MESH_SEEDS is unquoted so that it splits into one argument per address.
    # shellcheck disable=SC2086
    exec mesh join ${MESH_SEEDS:?set it to the addresses of members to join through}
}

# Moves all processes to a child cgroup, and lets other children use every controller. Cgroup v2 allows that only if the
# parent has no processes, so this fails if a health check starts between the two steps.
delegate_controllers() {
    xargs -r -n 1 < $cgroups/cgroup.procs > $cgroups/node/cgroup.procs
    sed 's/[^ ][^ ]*/+&/g' $cgroups/cgroup.controllers > $cgroups/cgroup.subtree_control
}

# Pods get their cgroups below the container's own, which container engines mount read-only.
if [ ! -e $cgroups/cgroup.controllers ]; then
    findmnt -n -l -t cgroup,cgroup2 -o TARGET | xargs -r -n 1 mount -o remount,bind,rw
elif [ "${1:-}" != in-cgroup-namespace ]; then
    # The container may share the host's cgroup namespace or mount the host's tree. With a new namespace and a new
    # mount, the host's processes are out of reach either way.
    exec unshare --cgroup "$0" in-cgroup-namespace
else
    mount --make-rprivate $cgroups
    umount --recursive $cgroups
    mount -t cgroup2 cgroup2 $cgroups
    mkdir -p $cgroups/node
    await delegate_controllers
fi

umask 077
mount --make-rshared /
# Container engines mount /proc/sys read-only, but Mesh must enable forwarding and proxy ARP in this network namespace.
mount -o remount,bind,rw /proc/sys
containerd &
await ctr version
start &
node=$!
stopping=
trap 'stopping=yes; kill -TERM $node' TERM INT

# Mesh kills a control process that hangs. Restarting the whole container for that would restart every pod.
killed=137
while :; do
    status=0
    wait $node || status=$?
    if [ -n "$stopping" ]; then
        # The signal has interrupted the first wait. This one waits for the node to exit.
        wait $node
        exit
    fi
    [ $status -eq $killed ] || exit $status

    sleep 1
    start &
    node=$!
done
