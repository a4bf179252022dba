#!/bin/sh
# Prepares the namespaces of a node. node.sh and scenario.sh read this file after ../common.sh.
: "${data:?}" "${address:?}"

mount_disks
add_link

cover /etc/resolv.conf "nameserver $address\nsearch node.test\noptions timeout:1"
cover /etc/hosts "127.0.0.1 localhost\n$address compare"
hostname compare

# A node would otherwise change these settings for the whole machine.
mount --bind -o ro /proc/sys/vm /proc/sys/vm
mount --bind -o ro /proc/sys/kernel /proc/sys/kernel
cover /proc/sys/vm/overcommit_memory 1
cover /proc/sys/kernel/panic 10
cover /proc/sys/kernel/panic_on_oops 1

install -D "$data/cni.json" /run/cni/10.conflist
ptp=$(PATH=/usr/lib/cni:/usr/libexec/cni:/opt/cni/bin command -v ptp) ||
    { echo "no CNI plugins: install containernetworking-plugins" >&2; exit 2; }
ln -s "$(dirname "$ptp")" /run/cni/bin
