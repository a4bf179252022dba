# A web server with the pages / and /admin/, and a password file for ann:secret.
apiVersion: apps/v1
kind: Deployment
metadata: { name: web }
spec:
  selector: { matchLabels: { app: web } }
  template:
    metadata: { labels: { app: web } }
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: web
          image: mesh.test/busybox:1
          command: [sh, -c, "mkdir -p /www/admin; touch /www/index.html /www/admin/index.html; exec httpd -f -h /www"]
---
apiVersion: v1
kind: Service
metadata: { name: web }
spec:
  selector: { app: web }
  ports: [{ port: 80 }]
---
apiVersion: v1
kind: Secret
metadata: { name: users }
stringData: { auth: "ann:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=" }
