# The objects whose pages summaries.py opens.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: data }
spec:
  accessModes: [ReadWriteOnce]
  resources: { requests: { storage: 20Mi } }
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: unused }
spec:
  accessModes: [ReadWriteOnce]
  resources: { requests: { storage: 1Gi } }
---
apiVersion: v1
kind: Pod
metadata: { name: web, labels: { app: web } }
spec:
  terminationGracePeriodSeconds: 1
  volumes: [{ name: data, persistentVolumeClaim: { claimName: data } }]
  containers:
    - name: web
      image: IMAGE
      command: [sh, -c, "head -c 5242880 /dev/urandom > /data/blob; echo hi > /data/index.html; exec httpd -f -h /data"]
      volumeMounts: [{ name: data, mountPath: /data }]
      readinessProbe: { tcpSocket: { port: 80 }, periodSeconds: 1 }
---
apiVersion: v1
kind: Service
metadata: { name: web }
spec: { selector: { app: web }, ports: [{ port: 80 }] }
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: { name: shop }
spec:
  tls:
    - { hosts: ["*.shop.test", other.test], secretName: shop }
    - { hosts: [new.test], secretName: missing }
  rules:
    - host: www.shop.test
      http: &web
        paths: [{ path: /, pathType: Prefix, backend: { service: { name: web, port: { number: 80 } } } }]
    - { host: plain.test, http: *web }
    - host: plain.test
      http: &api
        paths: [{ path: /api/, pathType: Prefix, backend: { service: { name: api, port: { name: http } } } }]
    - { host: "*.wild.test", http: *api }
    - { http: *api }
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: web }
spec:
  podSelector: { matchLabels: { app: web } }
  policyTypes: [Ingress, Egress]
  ingress:
    - ports: [{ port: 80 }]
    - from:
        - { namespaceSelector: { matchLabels: { team: ops } }, podSelector: { matchLabels: { app: probe } } }
        - podSelector: {}
        - ipBlock: { cidr: 192.0.2.0/24, except: [192.0.2.8/29] }
      ports: [{ port: 9000, endPort: 9100 }, { protocol: UDP }]
---
apiVersion: batch/v1
kind: CronJob
metadata: { name: report }
spec:
  schedule: 0 3 * * *
  timeZone: Europe/Berlin
  suspend: true
  jobTemplate:
    spec:
      backoffLimit: 0
      template:
        spec:
          restartPolicy: Never
          containers: [{ name: report, image: IMAGE, command: [sh, -c, "hostname | grep good"] }]
---
apiVersion: v1
kind: Event
metadata: { name: long }
involvedObject: { apiVersion: networking.k8s.io/v1, kind: Ingress, namespace: default, name: shop }
type: Warning
reason: Verbose
message: >-
  <b>A long message</b> begins with what failed, names the object and the node that were involved, quotes the error of
  another program with all of its causes, and only then, far beyond the width of any column, ends with the fix.
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: viewer }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view }
subjects: [{ kind: ServiceAccount, name: default, namespace: default }]
