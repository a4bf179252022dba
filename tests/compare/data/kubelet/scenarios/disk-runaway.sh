#!/bin/sh
# A pod writes until not one block is free, so the runtime and the node cannot write either.
start_node

pod bystander 'sleep 9999'
ready bystander
settle

pod writer "while true; do dd if=/dev/zero bs=1M >>$(pick /file /volume/file); sleep 1; done"
holds "a pod is evicted" 120 has_eviction
holds "space is freed" 120 has_free 50
settle
record_pods "after the pressure"
holds "the API accepts writes" 30 kubectl create configmap probe
