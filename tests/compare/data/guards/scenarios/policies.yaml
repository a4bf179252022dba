# The author of an admission policy or binding must be able to read its parameters.
- name: policy/validating
  roles: &roles
    writer: [&write {apiGroups: [admissionregistration.k8s.io], resources: ["*"], verbs: [create, update, patch]}]
    reader: [*write, &read {apiGroups: [""], resources: [secrets], verbs: [get]}]
    named-reader: [*write, {<<: *read, resourceNames: [a]}]
    lister: [*write, {<<: *read, verbs: [list]}]
  objects:
  - &validating
    apiVersion: admissionregistration.k8s.io/v1
    kind: ValidatingAdmissionPolicy
    spec: &validating-spec
      matchConstraints: &unused {resourceRules: [{apiGroups: [none.example.com], apiVersions: [v1], resources: [a], operations: [CREATE]}]}
      validations: [{expression: "true"}]
  cases: &policy-cases
  - as: [writer, reader, named-reader]
    verbs: &writes [create, update, merge-patch, apply]
    changes: [{spec: {paramKind: &secret {apiVersion: v1, kind: Secret}}}, {spec: {paramKind: {apiVersion: v1, kind: Unknown}}}]

- name: policy/validating-binding
  roles: *roles
  objects:
  - {<<: *validating, spec: {<<: *validating-spec, paramKind: *secret}}
  - {apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicyBinding, spec: {policyName: CASE, validationActions: [Deny]}}
  cases: &binding-cases
  - as: [writer, reader, named-reader, lister]
    verbs: *writes
    changes:
    - spec: {paramRef: &named {name: a, namespace: a, parameterNotFoundAction: Deny}}
    - spec: {paramRef: {selector: {}, parameterNotFoundAction: Deny}}
    - spec: {paramRef: *named, policyName: absent}

- name: policy/mutating
  roles: *roles
  objects:
  - &mutating
    apiVersion: admissionregistration.k8s.io/v1
    kind: MutatingAdmissionPolicy
    spec: &mutating-spec
      matchConstraints: *unused
      reinvocationPolicy: Never
      mutations: [{patchType: JSONPatch, jsonPatch: {expression: '[JSONPatch{op: "remove", path: "/a"}]'}}]
  cases: *policy-cases

- name: policy/mutating-binding
  roles: *roles
  objects:
  - {<<: *mutating, spec: {<<: *mutating-spec, paramKind: *secret}}
  - {apiVersion: admissionregistration.k8s.io/v1, kind: MutatingAdmissionPolicyBinding, spec: {policyName: CASE}}
  cases: *binding-cases
