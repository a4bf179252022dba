# A ConfigMap, a Secret, and a pod that reads both as environment variables and as files.
apiVersion: v1
kind: Namespace
metadata: { name: config }
---
apiVersion: v1
kind: ConfigMap
metadata: { name: greeting, namespace: config }
data:
  text: Hello from a cluster with no masters
  language: en
---
apiVersion: v1
kind: Secret
metadata: { name: mailbox, namespace: config }
type: Opaque
stringData:
  password: only-an-example
---
apiVersion: v1
kind: Pod
metadata: { name: reader, namespace: config }
spec:
  volumes:
    - { name: greeting, configMap: { name: greeting } }
    - { name: mailbox, secret: { secretName: mailbox, defaultMode: 0400 } }
  containers:
    - name: reader
      image: busybox:1.36
      command: [sh, -c, "trap exit TERM; echo $(LANGUAGE): $(TEXT); sleep 1000000 & wait"]
      env:
        - name: TEXT
          valueFrom: { configMapKeyRef: { name: greeting, key: text } }
        - name: LANGUAGE
          valueFrom: { configMapKeyRef: { name: greeting, key: language } }
        - name: PASSWORD
          valueFrom: { secretKeyRef: { name: mailbox, key: password } }
      volumeMounts:
        - { name: greeting, mountPath: /etc/greeting }
        - { name: mailbox, mountPath: /etc/mailbox, readOnly: true }
