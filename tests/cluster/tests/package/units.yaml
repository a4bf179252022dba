# A server whose user owns the files in its volume, behind a Service and an Ingress, and a policy that admits everyone.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: web }
spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Gi } } }
---
apiVersion: v1
kind: Pod
metadata: { name: web, labels: { app: web } }
spec:
  terminationGracePeriodSeconds: 1
  securityContext: { runAsUser: 999, runAsGroup: 999 }
  volumes: [{ name: data, persistentVolumeClaim: { claimName: web } }]
  containers:
    - name: web
      image: mesh.test/busybox:1
      command: [sh, -c, "echo welcome > /data/index.html; exec httpd -f -p 8080 -h /data"]
      volumeMounts: [{ name: data, mountPath: /data }]
---
apiVersion: v1
kind: Service
metadata: { name: web }
spec:
  selector: { app: web }
  ports: [{ port: 80, targetPort: 8080 }]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: { name: web }
spec:
  defaultBackend: { service: { name: web, port: { number: 80 } } }
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: web }
spec:
  podSelector: {}
  ingress: [{}]
---
apiVersion: v1
kind: ConfigMap
metadata: { name: mesh-api, namespace: kube-system }
data: { address: 10.91.10.240 }
