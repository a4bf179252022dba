#!/bin/sh
# One image lacks its last layer, and another is too large for the disk. The user gives up on both.
ballast_layer part 40 /dev/urandom
ballast_layer lost 1 /dev/zero
ballast_layer model "$(pick 100 150 400)" /dev/zero
push broken part model lost
lose_layer broken lost
push large model model model model model model
start_node

pod bystander 'sleep 9999'
ready bystander
fallocate -l "$(spare_mib 50)M" /var/lib/download

for image in broken large; do
    repository=$image pod $image 'sleep 9999'
    holds "the pull of $image fails" 120 is pod/$image '{.status}' 'ErrImagePull|ImagePullBackOff|Evicted'
    await kubectl delete pod $image --ignore-not-found --timeout 2m
    holds "the space of $image is freed" 60 has_free 48
    record_pods "after $image"
done
