# Denies the pods of the Deployment `worker`, but not the Deployment.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: { name: no-workers }
spec:
  matchConstraints:
    objectSelector: { matchLabels: { app: worker } }
    resourceRules: [{ apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods] }]
  validations: [{ expression: "false", message: workers are not allowed }]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: { name: no-workers }
spec: { policyName: no-workers, validationActions: [Deny] }
