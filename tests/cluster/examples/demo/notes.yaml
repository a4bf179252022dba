# Like the built-in class local-failover, which waits for 90 s.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: { name: quick-failover }
provisioner: local.mesh.dev
volumeBindingMode: WaitForFirstConsumer
parameters: { local.mesh.dev/failover-after: 30s }
---
apiVersion: v1
kind: Service
metadata: { name: notes }
spec:
  type: NodePort
  selector: { app: notes }
  ports: [{ port: 80, nodePort: 30081 }]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: notes }
spec:
  selector: { matchLabels: { app: notes } }
  template:
    metadata: { labels: { app: notes } }
    spec:
      affinity:
        nodeAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              preference: { matchExpressions: [{ key: kubernetes.io/hostname, operator: In, values: [FIRST_NODE] }] }
      containers:
        - name: notes
          image: example.local/busybox:1
          # It keeps writing, because the replica of an idle volume reports its time only once a minute.
          command: [sh, -c, "trap exit TERM; httpd -h /www; while sleep 1; do date > /data/clock; done"]
          env: [{ name: NODE, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }]
          volumeMounts: [{ name: data, mountPath: /data }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        storageClassName: quick-failover
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 10Mi } }
