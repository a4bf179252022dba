# Two servers and a client. The Service selects pods with the label serving=yes.
apiVersion: v1
kind: Namespace
metadata: { name: labels }
---
apiVersion: v1
kind: Pod
metadata: { name: first, namespace: labels, labels: { serving: "yes" } }
spec:
  containers:
    - name: server
      image: busybox:1.36
      command: [sh, -c, "trap exit TERM; mkdir /www; hostname > /www/index.html; httpd -f -p 8080 -h /www & wait"]
      readinessProbe: { tcpSocket: { port: 8080 }, periodSeconds: 1 }
---
apiVersion: v1
kind: Pod
metadata: { name: second, namespace: labels, labels: { serving: "no" } }
spec:
  containers:
    - name: server
      image: busybox:1.36
      command: [sh, -c, "trap exit TERM; mkdir /www; hostname > /www/index.html; httpd -f -p 8080 -h /www & wait"]
      readinessProbe: { tcpSocket: { port: 8080 }, periodSeconds: 1 }
---
apiVersion: v1
kind: Pod
metadata: { name: client, namespace: labels }
spec:
  containers: [{ name: client, image: "busybox:1.36", command: [sh, -c, "trap exit TERM; sleep 1000000 & wait"] }]
---
apiVersion: v1
kind: Service
metadata: { name: web, namespace: labels }
spec:
  selector: { serving: "yes" }
  ports: [{ port: 80, targetPort: 8080 }]
