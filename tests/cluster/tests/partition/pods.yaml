# Pods on MINORITY, the node that will be partitioned: a server, a server that will be restarted, and a caller that logs
# each failed call after its first success. They tolerate all taints.
apiVersion: v1
kind: Pod
metadata: { name: near, labels: { app: near } }
spec:
  nodeSelector: { kubernetes.io/hostname: MINORITY }
  tolerations: [{ operator: Exists }]
  terminationGracePeriodSeconds: 0
  containers:
    - name: near
      image: mesh.test/busybox:1
      command: [sh, -c, "mkdir /www; hostname > /www/index.html; exec httpd -f -p 8080 -h /www"]
      readinessProbe: { httpGet: { path: /, port: 8080 }, periodSeconds: 1 }
---
apiVersion: v1
kind: Pod
metadata: { name: mortal, labels: { app: mortal } }
spec:
  nodeSelector: { kubernetes.io/hostname: MINORITY }
  tolerations: [{ operator: Exists }]
  terminationGracePeriodSeconds: 0
  containers:
    - name: mortal
      image: mesh.test/busybox:1
      command: [sh, -c, "mkdir /www; hostname > /www/index.html; exec httpd -f -p 8099 -h /www"]
---
apiVersion: v1
kind: Service
metadata: { name: near }
spec:
  type: NodePort
  selector: { app: near }
  ports: [{ port: 80, targetPort: 8080, nodePort: 30112 }]
---
apiVersion: v1
kind: Service
metadata: { name: mortal }
spec:
  type: NodePort
  selector: { app: mortal }
  ports: [{ port: 80, targetPort: 8099, nodePort: 30113 }]
---
apiVersion: v1
kind: Pod
metadata: { name: caller }
spec:
  nodeSelector: { kubernetes.io/hostname: MINORITY }
  tolerations: [{ operator: Exists }]
  terminationGracePeriodSeconds: 0
  containers:
    - name: caller
      image: mesh.test/busybox:1
      command: [sh, -c, "until wget -q -O - http://near/; do usleep 100000; done; while true; do timeout 10 wget -q -O - http://near/ || echo failed $(date +%s); usleep 200000; done"]
