# The work that failover.py watches move, and its restricted viewers.
apiVersion: v1
kind: ConfigMap
metadata: { name: mesh-load-balancer, namespace: kube-system }
data: { pools: SUBNET.241-SUBNET.249 }
---
apiVersion: v1
kind: ConfigMap
metadata: { name: mesh-api, namespace: kube-system }
data: { address: SUBNET.240 }
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: { name: public }
spec: { controller: mesh.dev/dedicated-ingress }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: db }
spec:
  selector: { matchLabels: { app: db } }
  template:
    metadata: { labels: { app: db } }
    spec:
      containers: [{ name: db, image: IMAGE, command: [httpd, -f], volumeMounts: [{ name: data, mountPath: /data }] }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { storageClassName: local-failover, accessModes: [ReadWriteOnce], resources: { requests: { storage: 20Mi } } }
---
# The policy keeps the address on the pod's node.
apiVersion: v1
kind: Service
metadata: { name: db }
spec: { type: LoadBalancer, externalTrafficPolicy: Local, selector: { app: db }, ports: [{ port: 80 }] }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: web }
spec:
  replicas: 4
  selector: { matchLabels: { app: web } }
  template:
    metadata: { labels: { app: web } }
    spec:
      containers: [{ name: web, image: IMAGE, command: [httpd, -f] }]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: tenant }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view }
subjects: [{ kind: ServiceAccount, name: default, namespace: default }]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: { name: node-viewer }
rules: [{ apiGroups: [""], resources: [nodes], verbs: [list, watch] }]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: { name: node-viewer }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: node-viewer }
subjects: [{ kind: ServiceAccount, name: default, namespace: kube-public }]
