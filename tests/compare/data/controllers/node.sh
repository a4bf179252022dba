#!/bin/sh
# node.sh LOG_DIR COMMAND...: runs COMMAND, which starts the clusters, with no route out.
set -eu

logs=$1
shift
# shellcheck source=tests/compare/data/common.sh
. "$(dirname "$0")/../common.sh"

mount_disks
add_link

# Not `exec`: this shell reaps the orphans of the namespace. Mesh's data goes to memory, as etcd's does.
COMPARE_ISOLATED=1 TMPDIR=/run "$@"
exit
