#!/bin/sh
# A pod uses up the inodes with empty files. Another pod has far more bytes.
start_node

pod large 'dd if=/dev/zero of=/file bs=1M count=100; sleep 9999'
pod writer "cd $(pick / /volume); seq $(pick 4000 8000) | xargs touch; touch /run/shared/writer; sleep 9999"
await test -e /run/shared/writer
ready --all
settle

mkdir /var/lib/mail
seq -f /var/lib/mail/%g $(($(df --output=iavail /var/lib | tail -n 1) - 500)) | xargs touch
holds "a pod is evicted" 90 has_eviction
settle
record_pressure
