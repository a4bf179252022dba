# The workload for `cargo xtask bench --only nat-`: a server on each node.
apiVersion: apps/v1
kind: DaemonSet
metadata: { name: peer }
spec:
  selector: { matchLabels: { app: peer } }
  template:
    metadata: { labels: { app: peer } }
    spec:
      containers:
        - name: peer
          image: mesh.test/busybox:1
          command: [sh, -c, "mkdir -p /www; echo started | tee /www/index.html; exec httpd -f -p 8080 -h /www"]
