#!/bin/sh
# Images have their own disk, and the other one fills up. Images and writable layers are not to blame.
add_disk /var/lib/containerd
push old
start_node

repository=old pod old 'sleep 9999'
pod large 'dd if=/dev/zero of=/file bs=1M count=300; touch /run/shared/large; sleep 9999'
pod writer "dd if=/dev/zero of=/volume/file bs=1M count=$(pick 100 200); touch /run/shared/writer; sleep 9999"
await ls /run/shared/large /run/shared/writer
ready --all
kubectl delete pod old
settle

fallocate -l "$(spare_mib 7)M" /var/lib/download
holds "space is freed" 90 has_free 10
settle
record_pressure
holds "the unused image remains" 0 has_image old
