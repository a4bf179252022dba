#!/bin/sh
# Entry point of a node's container. Starts containerd and mesh, and runs until the container is stopped.
#
#   MESH_FOUND=yes          create the cluster, and publish a join token in /join
#   MESH_SEEDS="a:7443 ..." join through these members, with the token in /join
#
# A node that is already a member ignores both variables and resumes.
set -eu

token=/join/token
data=/var/lib/mesh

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
    if [ -e $data/member.json ]; then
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

umask 077
mount --make-rshared /
# Container engines mount /proc/sys read-only, but Mesh must enable forwarding and proxy ARP in this network namespace.
mount -o remount,bind,rw /proc/sys
containerd &
await ctr version
start &
node=$!
trap 'kill -TERM $node' TERM INT
# The signal interrupts the first wait. The second waits for the node to exit.
wait $node || true
wait $node
