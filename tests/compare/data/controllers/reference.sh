#!/bin/sh
# reference.sh LOG_DIR FLAG...: starts a new kube-apiserver with these flags, and prints "ready".
#
# This is the first process of a PID namespace inside node.sh's, so its exit stops the servers.
set -eu

logs=$1
shift
# shellcheck source=tests/compare/data/common.sh
. "$(dirname "$0")/../common.sh"

# The previous servers may still be exiting.
await sh -c '! ss -Hltn | grep -qE ":(2379|2380|16443) "'
rm -rf /run/reference

# Each list from the watch cache waits for etcd's progress, which makes the deletion of a namespace slow.
start_kube_apiserver "$address" 16443 --service-cluster-ip-range 10.43.0.0/16 --endpoint-reconciler-type none \
    --watch-cache=false "$@"
echo ready
exec sleep infinity
