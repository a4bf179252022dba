# Prints a batch of numbered 1 KiB lines for each signal file, and creates another file when the batch is done.
apiVersion: v1
kind: Pod
metadata: { name: chatty }
spec:
  terminationGracePeriodSeconds: 0
  containers:
    - name: chatty
      image: mesh.test/busybox:1
      command: [sh, -c]
      args:
        - |
          chapter=0
          while true; do
            until [ -e /signals/print-$chapter ]; do usleep 20000; done
            awk -v chapter=$chapter -v lines=$(LINES) 'BEGIN {
              padding = sprintf("%1014s", ""); gsub(" ", "x", padding)
              for (line = chapter * lines; line < (chapter + 1) * lines; line++) printf "%08d %s\n", line, padding
            }'
            touch /signals/printed-$chapter
            chapter=$((chapter + 1))
          done
      env: [{ name: LINES, value: "20480" }]
      volumeMounts: [{ name: signals, mountPath: /signals }]
  volumes: [{ name: signals, hostPath: { path: SIGNALS, type: Directory } }]
