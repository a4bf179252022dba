# A pod that uses each kind of cluster data that containers can access.
apiVersion: v1
kind: ConfigMap
metadata: { name: settings }
data: { colour: green, app.conf: "a=1\n" }
---
apiVersion: v1
kind: Secret
metadata: { name: keys }
stringData: { password: open sesame }
---
apiVersion: v1
kind: Pod
metadata:
  name: whole
  labels: { app: whole, part: "1" }
  annotations: { note: downward }
spec:
  terminationGracePeriodSeconds: 5
  initContainers:
    - name: first
      image: mesh.test/busybox:1
      command: [sh, -c, "echo one > /shared/order"]
      volumeMounts: [{ name: shared, mountPath: /shared }]
    - name: second
      image: mesh.test/busybox:1
      command: [sh, -c, "echo two >> /shared/order"]
      volumeMounts: [{ name: shared, mountPath: /shared }]
  containers:
    - name: main
      image: mesh.test/busybox:1
      workingDir: /tmp
      command: [sh, -c]
      args: ["echo started in $(pwd) with $(COLOUR); exec sleep 100000"]
      env:
        - { name: COLOUR, valueFrom: { configMapKeyRef: { name: settings, key: colour } } }
        - { name: PASSWORD, valueFrom: { secretKeyRef: { name: keys, key: password } } }
        - { name: MISSING, valueFrom: { configMapKeyRef: { name: none, key: none, optional: true } } }
        - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
        - { name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
        - { name: NODE, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
        - { name: MEMORY, valueFrom: { resourceFieldRef: { resource: limits.memory, divisor: 1Mi } } }
        - { name: TWICE, value: "$(COLOUR)-$(POD_NAME)-$$(COLOUR)" }
      envFrom: [{ prefix: S_, configMapRef: { name: settings } }]
      resources:
        requests: { cpu: 50m, memory: 16Mi }
        limits: { cpu: 500m, memory: 64Mi }
      volumeMounts:
        - { name: shared, mountPath: /shared }
        - { name: settings, mountPath: /etc/settings }
        - { name: settings, mountPath: /etc/one.conf, subPath: app.conf }
        - { name: keys, mountPath: /etc/keys, readOnly: true }
        - { name: about, mountPath: /etc/about }
        - { name: all, mountPath: /etc/all }
        - { name: host, mountPath: /host }
    - name: side
      image: mesh.test/busybox:1
      command: [sh, -c, "while true; do sleep 1; done"]
      volumeMounts: [{ name: shared, mountPath: /shared }]
  volumes:
    - { name: shared, emptyDir: {} }
    - { name: settings, configMap: { name: settings } }
    - { name: keys, secret: { secretName: keys, defaultMode: 0400 } }
    - { name: host, hostPath: { path: /etc, type: Directory } }
    - name: about
      downwardAPI:
        items:
          - { path: labels, fieldRef: { fieldPath: metadata.labels } }
          - { path: cpu, resourceFieldRef: { containerName: main, resource: limits.cpu, divisor: 1m } }
    - name: all
      projected:
        sources:
          - configMap: { name: settings, items: [{ key: colour, path: colours/first }] }
          - secret: { name: keys }
          - downwardAPI: { items: [{ path: name, fieldRef: { fieldPath: metadata.name } }] }
          - serviceAccountToken: { path: token, audience: test, expirationSeconds: 600 }
