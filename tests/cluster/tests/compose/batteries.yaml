# Uses the built-in features that need no add-on, with the servers of services/web.yaml.
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: { name: web }
spec:
  scaleTargetRef: { apiVersion: apps/v1, kind: Deployment, name: web }
  maxReplicas: 4
  metrics: [{ type: Resource, resource: { name: memory, target: { type: AverageValue, averageValue: 1Ki } } }]
---
apiVersion: v1
kind: Service
metadata: { name: balanced }
spec: { type: LoadBalancer, selector: { app: web }, ports: [{ port: 8000, targetPort: http }] }
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: { name: web }
spec:
  rules:
    - http: { paths: [{ path: /, pathType: Prefix, backend: { service: { name: web, port: { number: 80 } } } }] }
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: fence }
spec: { podSelector: { matchLabels: { app: fenced } }, policyTypes: [Egress] }
---
apiVersion: v1
kind: Pod
metadata: { name: fenced, labels: { app: fenced } }
spec:
  containers:
    - name: c
      image: mesh.test/busybox:1
      command: [sh, -c, "while timeout 2 wget -q -O - http://$WEB_SERVICE_HOST/; do sleep 1; done; echo no way out; sleep 1000000"]
