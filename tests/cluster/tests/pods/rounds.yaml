# An init container writes variables to a file. The first run of the container that reads them restarts all containers.
apiVersion: v1
kind: Pod
metadata: { name: rounds }
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 30
  volumes: [{ name: data, emptyDir: {} }]
  initContainers:
    - name: deal
      image: mesh.test/busybox:1
      command: [sh, -c, "echo x >> /data/rounds; echo \"ROUND='$(wc -l < /data/rounds)' # of two\" > /data/round.env"]
      volumeMounts: [{ name: data, mountPath: /data }]
  containers:
    - name: work
      image: mesh.test/busybox:1
      # Waits for the other container, because one that does not exist yet is not restarted.
      command:
        - sh
        - -c
        - echo round $ROUND ${MISSING-none}; until [ -e /data/started ]; do sleep 0.1; done;
          [ $ROUND = 2 ] || exit 42; exec sleep 1000
      volumeMounts: [{ name: data, mountPath: /data }]
      env:
        - { name: ROUND, valueFrom: { fileKeyRef: { volumeName: data, path: round.env, key: ROUND } } }
        - { name: MISSING, valueFrom: { fileKeyRef: { volumeName: data, path: none.env, key: A, optional: true } } }
      restartPolicy: Never
      restartPolicyRules: [{ action: RestartAllContainers, exitCodes: { operator: In, values: [42] } }]
    - name: beside
      image: mesh.test/busybox:1
      command: [sh, -c, "touch /data/started; exec sleep 1000"]
      volumeMounts: [{ name: data, mountPath: /data }]
---
apiVersion: v1
kind: Pod
metadata: { name: unwritten }
spec:
  terminationGracePeriodSeconds: 0
  volumes: [{ name: data, emptyDir: {} }]
  containers:
    - name: c
      image: mesh.test/busybox:1
      command: [sleep, "1000"]
      env: [{ name: A, valueFrom: { fileKeyRef: { volumeName: data, path: a.env, key: A } } }]
