# Requesting, approving and signing certificates.
- name: csr/new
  roles: &roles
    writer:
    - &write {apiGroups: [certificates.k8s.io], resources: [certificatesigningrequests, certificatesigningrequests/approval, certificatesigningrequests/status], verbs: [create, update, patch]}
    approver: [*write, &approve {apiGroups: [certificates.k8s.io], resources: [signers], resourceNames: [example.com/a], verbs: [approve]}]
    domain-approver: [*write, {<<: *approve, resourceNames: [example.com/*]}]
    other-approver: [*write, {<<: *approve, resourceNames: [example.com/b, example.org/*]}]
    signer: [*write, {<<: *approve, verbs: [sign]}]
  objects:
  - &request
    apiVersion: certificates.k8s.io/v1
    kind: CertificateSigningRequest
    spec: {signerName: example.com/a, usages: [client auth], request: "REQUEST:ann"}
  cases:
  - as: [writer, node]
    verbs: [create, apply-absent]
    changes:
    - spec: {username: other, uid: other, groups: [system:masters], extra: {a: [b]}}
    - spec: {signerName: kubernetes.io/kube-apiserver-client, request: "REQUEST:ann,system:masters"}
    - spec: {request: "REQUEST:ann,system:masters"}
    - spec: {signerName: kubernetes.io/legacy-unknown}
    - spec: {signerName: kubernetes.io/kube-apiserver-client-kubelet, request: "REQUEST:system:node:CASE,system:nodes"}
    - spec: {signerName: kubernetes.io/kube-apiserver-client-kubelet, request: "REQUEST:system:node:other,system:nodes"}
    - spec: {signerName: kubernetes.io/kubelet-serving, request: "REQUEST:system:node:other,system:nodes"}
    - spec: {signerName: kubernetes.io/kubelet-serving}
    - status: {conditions: [&approved {type: Approved, status: "True"}], certificate: CERTIFICATE}
  - as: [writer, approver, domain-approver, other-approver, signer]
    subresources: [approval, status]
    changes:
    - {}
    - status: {conditions: [*approved]}
    - status: {conditions: [&failed {type: Failed, status: "True"}]}
    - status: {certificate: CERTIFICATE}
  - as: [writer, approver, signer]
    subresources: ["", approval, status]
    changes:
    - status: {conditions: [&denied {type: Denied, status: "True"}]}
    - status: {conditions: [*approved, *denied]}
    - status: {conditions: [{type: Approved, status: "False"}]}
    - status: {conditions: [&other {type: Other, status: "True"}]}
    - spec: {signerName: example.com/b, request: "REQUEST:bob"}

- name: csr/approved
  roles: *roles
  objects: [{<<: *request, status: {conditions: [*approved]}}]
  cases:
  - as: [writer, approver, signer]
    subresources: [approval, status]
    changes:
    - status: {conditions: []}
    - status: {conditions: [*denied]}
    - status: {conditions: [*approved, *failed]}
    - status: {conditions: [*approved, *other]}
    - status: {conditions: [{<<: *approved, reason: Other}]}
    - status: {certificate: CERTIFICATE}
    - status: {certificate: YQ==}
