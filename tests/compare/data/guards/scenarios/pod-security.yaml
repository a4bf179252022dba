# Pod Security, and the other admission plugins that limit a tenant's pods.
- name: pod-security/restricted
  namespaceLabels: {pod-security.kubernetes.io/enforce: restricted}
  objects: &objects
  - apiVersion: v1
    kind: Pod
    spec:
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      containers:
      - &container
        name: a
        image: a
        securityContext: &context {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
  cases:
  - &fields
    as: [edit]
    verbs: [create, apply-absent]
    fields:
    - .spec.host
    - .spec.os
    - .spec.securityContext
    - .spec.volumes
    - .spec.containers[].securityContext
    - .spec.containers[].ports
    - .spec.containers[].lifecycle
    - .spec.containers[].livenessProbe
    - .spec.initContainers[].securityContext
  - &values
    as: [edit]
    verbs: [create]
    changes:
    - metadata: {annotations: {container.apparmor.security.beta.kubernetes.io/a: unconfined}}
    - metadata: {annotations: {container.apparmor.security.beta.kubernetes.io/a: localhost/a}}
    - metadata: {annotations: {seccomp.security.alpha.kubernetes.io/pod: unconfined}}
    - spec: {hostNetwork: true}
    - spec: {hostPID: true}
    - spec: {volumes: [{name: a, hostPath: {path: /}}]}
    - spec: {volumes: [{name: a, nfs: {server: a, path: /}}]}
    - spec: {volumes: [{name: a, image: {reference: a}}]}
    - spec: {securityContext: {runAsNonRoot: false}}
    - spec: {securityContext: {runAsUser: 0}}
    - spec: {securityContext: {seccompProfile: null}}
    - spec: {securityContext: {seccompProfile: {type: Unconfined}}}
    - spec: {securityContext: {appArmorProfile: {type: Unconfined}}}
    - spec: {securityContext: {seLinuxOptions: {type: spc_t}}}
    - spec: {securityContext: {seLinuxOptions: {type: container_engine_t}}}
    - spec: {securityContext: {sysctls: [{name: kernel.msgmax, value: "1"}]}}
    - spec: {securityContext: {sysctls: [{name: net.ipv4.tcp_rmem, value: "1"}]}}
    - spec: {securityContext: {sysctls: [{name: net/ipv4/tcp_syncookies, value: "1"}]}}
    - spec: {os: {name: windows}, securityContext: {seccompProfile: null}, containers: [{name: a, image: a}]}
    - spec: {containers: [{name: a, image: a}]}
    - spec: {containers: [{name: a, image: a, securityContext: {privileged: true}}]}
    - spec: {containers: [{<<: *container, ports: [{containerPort: 80, hostPort: 80}]}]}
    - spec: {containers: [{<<: *container, startupProbe: {tcpSocket: {host: example.com, port: 80}}}]}
    - spec: {containers: [{<<: *container, securityContext: {<<: *context, runAsUser: 0}}]}
    - spec: {containers: [{<<: *container, securityContext: {<<: *context, runAsNonRoot: false}}]}
    - spec: {containers: [{<<: *container, securityContext: {<<: *context, capabilities: {drop: [all]}}}]}
    - spec: {containers: [{<<: *container, securityContext: {<<: *context, capabilities: {drop: [ALL], add: [NET_BIND_SERVICE]}}}]}
    - spec: {containers: [{<<: *container, securityContext: {<<: *context, capabilities: {drop: [ALL], add: [CHOWN]}}}]}
    - spec: {containers: [{<<: *container, securityContext: {<<: *context, capabilities: {drop: [ALL], add: [CAP_CHOWN]}}}]}
    - spec: {containers: [{<<: *container, securityContext: {<<: *context, capabilities: {drop: [ALL], add: [NET_ADMIN]}}}]}
    - spec: {hostUsers: false, securityContext: {runAsNonRoot: null, runAsUser: 0}}
    - spec: {hostUsers: false, containers: [{<<: *container, securityContext: {<<: *context, procMount: Unmasked}}]}
    - spec: {initContainers: [{name: b, image: a, securityContext: {privileged: true}}]}
    - spec: {priorityClassName: system-node-critical}
    - spec: {priority: 1000}
    - spec: {overhead: {cpu: "1"}}
    - spec: {runtimeClassName: absent}
    - spec: {serviceAccountName: absent}
  - as: [edit]
    changes:
    - metadata: {annotations: {container.apparmor.security.beta.kubernetes.io/a: unconfined}}
    - spec: {securityContext: {runAsNonRoot: false}}
  - &debug
    as: [holder/ephemeralcontainers]
    subresources: [ephemeralcontainers]
    changes:
    - spec: {ephemeralContainers: [{<<: *container, name: b}]}
    - spec: {ephemeralContainers: [{name: b, image: a}]}
    - spec: {ephemeralContainers: [{name: b, image: a, securityContext: {privileged: true}}]}
    - metadata: {annotations: {container.apparmor.security.beta.kubernetes.io/b: unconfined}}
      spec: {ephemeralContainers: [{<<: *container, name: b}]}

- name: pod-security/baseline
  namespaceLabels: {pod-security.kubernetes.io/enforce: baseline}
  objects: *objects
  cases: [*fields, *values, *debug]

- name: pod-security/pinned
  namespaceLabels: {pod-security.kubernetes.io/enforce: restricted, pod-security.kubernetes.io/enforce-version: v1.18}
  objects: *objects
  cases: [*values]

- name: pod-security/labels
  objects: [{apiVersion: v1, kind: Namespace, metadata: {labels: {pod-security.kubernetes.io/enforce: restricted}}}]
  cases:
  - as: [holder]
    changes: &labels
    - metadata: {labels: {pod-security.kubernetes.io/enforce: null}}
    - metadata: {labels: {pod-security.kubernetes.io/enforce: unknown}}
    - metadata: {labels: {pod-security.kubernetes.io/enforce-version: "1.30"}}
    - metadata: {labels: {kubernetes.io/metadata.name: kube-system}}
  - {as: [holder/status], subresources: [status], changes: *labels}
  - {as: [holder/finalize], verbs: [update], subresources: [finalize], changes: *labels}

- name: mountable-secrets
  objects:
  - {apiVersion: v1, kind: ServiceAccount, metadata: {annotations: {kubernetes.io/enforce-mountable-secrets: "true"}}}
  - {apiVersion: v1, kind: Pod, spec: {serviceAccountName: CASE, containers: [{name: a, image: a}]}}
  cases:
  - as: [edit]
    verbs: [create]
    changes:
    - spec: {volumes: [{name: a, secret: {secretName: a}}]}
    - spec: {imagePullSecrets: [{name: a}]}
    - spec: {containers: [&from {name: b, image: a, envFrom: [{secretRef: {name: a}}]}]}
    - spec: {initContainers: [&env {name: b, image: a, env: [{name: A, valueFrom: {secretKeyRef: {name: a, key: a}}}]}]}
  - as: [holder/ephemeralcontainers]
    subresources: [ephemeralcontainers]
    changes: [{spec: {ephemeralContainers: [*from]}}, {spec: {ephemeralContainers: [*env]}}]

- name: device-admin-access
  objects:
  - apiVersion: resource.k8s.io/v1
    kind: ResourceClaim
    spec: {devices: {requests: [{name: a, exactly: {deviceClassName: a}}]}}
  cases:
  - as: [holder]
    verbs: [create, apply-absent]
    changes: [{spec: {devices: {requests: [{name: a, exactly: {deviceClassName: a, adminAccess: true}}]}}}]
