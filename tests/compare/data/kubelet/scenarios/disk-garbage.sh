#!/bin/sh
# The disk fills up while it holds an unused image and a finished pod. Removing both frees enough.
ballast_layer old "$(pick 140 160 180)" /dev/zero
push old old
start_node

pod bystander 'sleep 9999'
pod job 'head -c 40000000 /dev/zero >/result' '' 'restartPolicy: Never'
repository=old pod old 'sleep 9999'
ready bystander old
await is pod/job '{.status.phase}' Succeeded
kubectl delete pod old

# The kubelet finds new images at start-up, and then waits for imageMinimumGCAge.
stop_agent
start_agent
sleep 135

fallocate -l "$(spare_mib "$(pick 3 5 8)")M" /var/lib/download
holds "space is freed" 90 has_free 15
settle

record_pressure
holds "the unused image remains" 0 has_image old
holds "the used image remains" 0 has_image shell
fact "files of the finished pod" "$(find /var/lib/containerd -name result | wc -l)"
