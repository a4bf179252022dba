# A webhook whose server has stopped, as after a rollback. RESOURCE stands for what it checks.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: { name: stopped }
webhooks:
  - name: stopped.example.com
    admissionReviewVersions: [v1]
    sideEffects: None
    clientConfig: { service: { namespace: legacy, name: stopped } }
    rules: [{ apiGroups: ["*"], apiVersions: [v1], operations: [CREATE], resources: [RESOURCE] }]
