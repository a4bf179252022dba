#!/bin/sh
# Pods come close to their common limit, first with files in memory and then with a heap.
start_node

pod bystander 'dd if=/dev/zero bs=100M count=1 | sleep 9999' 'resources: {requests: {memory: 150Mi}}'
ready bystander

# A pod without a request would be rejected under memory pressure.
request='resources: {requests: {memory: 10Mi}}'
size=$(pick 420 435 450)

# The kubelet first evicts the pods that it has not measured yet.
settle
volume='emptyDir: {medium: Memory}' pod files "dd if=/dev/zero of=/volume/file bs=1M count=$size; sleep 9999" "$request"
holds "files in memory cause an eviction" 90 has_eviction
settle

pod heap "dd if=/dev/zero bs=${size}M count=1 | sleep 9999" "$request"
holds "a heap causes an eviction" 90 is pod/heap '{.status.reason}' Evicted
pod late 'sleep 9999'
settle
record_pressure
