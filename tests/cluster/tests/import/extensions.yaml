# Objects that call the namespace `legacy`. The pods of the Service `stopped` stop in a rollback, and `other` has none.
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: { name: v1.example.com }
spec:
  group: example.com
  version: v1
  groupPriorityMinimum: 100
  versionPriority: 100
  service: { namespace: legacy, name: stopped }
---
apiVersion: v1
kind: Service
metadata: { namespace: legacy, name: other }
spec: { selector: { app: other }, ports: [{ port: 443 }] }
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: { name: other-server }
webhooks:
  - name: other.example.com
    admissionReviewVersions: [v1]
    sideEffects: None
    clientConfig: { service: { namespace: legacy, name: other } }
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: { name: last-copy }
webhooks:
  - name: stopped.example.com
    admissionReviewVersions: [v1]
    sideEffects: None
    clientConfig: { service: { namespace: legacy, name: stopped } }
