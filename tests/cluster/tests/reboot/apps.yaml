# The applications of one node, in a namespace with its name. Each page is built from what must survive a reboot.
apiVersion: v1
kind: Secret
metadata: { name: secret }
stringData: { word: secret }
---
apiVersion: v1
kind: ConfigMap
metadata: { name: config }
data: { WORD: config }
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: data }
spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Mi } } }
---
apiVersion: v1
kind: Service
metadata: { name: db }
spec: { selector: { app: db }, ports: [{ port: 80 }], ipFamilies: [IPv6] }
---
apiVersion: v1
kind: Service
metadata: { name: db-pods }
spec: { selector: { app: db }, clusterIP: None }
---
apiVersion: v1
kind: Service
metadata: { name: web }
spec: { selector: { app: web }, ports: [{ port: 80 }] }
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: only-web }
spec:
  podSelector: { matchLabels: { app: db } }
  ingress: [{ from: [{ podSelector: { matchLabels: { app: web } } }] }]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: { name: web }
spec:
  rules:
    - host: NODE.test
      http:
        paths:
          - { path: /, pathType: Prefix, backend: { service: { name: web, port: { number: 80 } } } }
          - { path: /db, pathType: Prefix, backend: { service: { name: db, port: { number: 80 } } } }
---
apiVersion: v1
kind: Pod
metadata: { name: db, labels: { app: db } }
spec:
  nodeSelector: { kubernetes.io/hostname: NODE }
  tolerations: [{ operator: Exists }]
  volumes: [{ name: data, persistentVolumeClaim: { claimName: data } }]
  containers:
    - name: db
      image: mesh.test/busybox:1
      volumeMounts: [{ name: data, mountPath: /data }]
      command: [sh, -c, "printf boot, >> /data/index.html; sync -f /data; exec httpd -f -h /data"]
---
apiVersion: v1
kind: Pod
metadata: { name: web, labels: { app: web } }
spec:
  nodeSelector: { kubernetes.io/hostname: NODE }
  tolerations: [{ operator: Exists }]
  volumes: [{ name: secret, secret: { secretName: secret } }]
  containers:
    - name: web
      image: mesh.test/busybox:1
      envFrom: [{ configMapRef: { name: config } }, { configMapRef: { name: absent, optional: true } }]
      env: [{ name: MEMORY, valueFrom: { resourceFieldRef: { resource: limits.memory } } }]
      volumeMounts: [{ name: secret, mountPath: /secret }]
      readinessProbe: { httpGet: { path: /ready, port: 80 }, periodSeconds: 1, timeoutSeconds: 5 }
      command:
        - sh
        - -c
        - |
          mkdir -p /www/cgi-bin; cd /www; touch ready
          printf '#!/bin/sh\nrm /www/ready; echo; echo removed' > cgi-bin/fail; chmod +x cgi-bin/fail
          until timeout 3 wget -q -O pod http://db-pods/ && timeout 3 wget -q -O service http://db/; do sleep 1; done
          token=`md5sum < /var/run/secrets/kubernetes.io/serviceaccount/token`
          echo `cat pod` `cat service` `cat /secret/word` $WORD port=$DB_SERVICE_PORT $MEMORY $token > index.html
          exec httpd -f
