#!/bin/sh
# node.sh LOG_DIR COMMAND...: starts a kube-apiserver with its guards turned on, and runs COMMAND beside it.
set -eu

logs=$1
shift
# shellcheck source=tests/compare/data/common.sh
. "$(dirname "$0")/../common.sh"

mount_disks
add_link

start_kube_apiserver "$address" 16443 --service-cluster-ip-range 10.43.0.0/16 --endpoint-reconciler-type none \
    --allow-privileged --authorization-mode Node,RBAC --enable-admission-plugins NodeRestriction

# Not `exec`: this shell reaps the orphans of the namespace. Mesh's data goes to memory, as etcd's does.
COMPARE_ISOLATED=1 TMPDIR=/run "$@"
exit
