#!/bin/sh
# A pod fills the disk. A pod of lower priority has more data, but stays within its request.
start_node
kubectl create priorityclass high --value 1000

file=$(pick /file /volume/file)
pod bystander 'sleep 9999' '' 'priorityClassName: high'
pod modest 'dd if=/dev/zero of=/file bs=1M count=300; touch /run/shared/modest; sleep 9999' \
    'resources: {requests: {ephemeral-storage: 400Mi}}'
pod writer "dd if=/dev/zero of=$file bs=1M count=$(pick 150 200 250); touch /run/shared/writer; sleep 9999" '' \
    'priorityClassName: high'
await ls /run/shared/modest /run/shared/writer
ready --all

# The kubelet ranks pods by measurements that it takes in the background.
settle
fallocate -l "$(spare_mib 7)M" /var/lib/download
holds "space is freed" 90 has_free 15
pod late 'sleep 9999'
settle
record_pressure
