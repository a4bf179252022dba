# Each node serves its architecture's name.
apiVersion: apps/v1
kind: DaemonSet
metadata: { name: web }
spec:
  selector: { matchLabels: { app: web } }
  template:
    metadata: { labels: { app: web } }
    spec:
      securityContext: { seccompProfile: { type: RuntimeDefault } }
      shareProcessNamespace: true
      containers:
        - name: web
          image: example.local/busybox:1
          command: [sh, -ec, "uname -m | tee /www/index.html; seq 200000 > /www/large; exec httpd -f -h /www"]
          resources: { limits: { cpu: "1", memory: 64Mi } }
          readinessProbe: { httpGet: { port: 80 }, timeoutSeconds: 10 }
          volumeMounts: [{ name: www, mountPath: /www }]
      volumes: [{ name: www, emptyDir: {} }]
---
# Each start appends the architecture's name to the volume, and verifies a random file.
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: writer }
spec:
  selector: { matchLabels: { app: writer } }
  template:
    metadata: { labels: { app: writer } }
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: writer
          image: example.local/busybox:1
          workingDir: /data
          command:
            - sh
            - -ec
            - |
              if [ ! -e starts ]; then
                dd if=/dev/urandom of=sparse bs=4097 seek=100 count=300
                sha256sum sparse > checksum
              fi
              sha256sum -c checksum
              uname -m >> starts
              exec sleep infinity
          volumeMounts: [{ name: data, mountPath: /data }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 64Mi } } }
