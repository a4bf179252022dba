# The traits from which pods are generated. A trait applies to one random container of the pod.
#
#   percent     how many pods get the trait. Every trait is also certain in some cases.
#   roles       the containers that it fits: init, sidecar or app. The default is all.
#   claims      names that no other trait of the pod may claim, to keep the pod valid and its outcome certain
#   spec, container   merged into the pod's spec and the container. Lists are concatenated.
#   image, behavior, changes, case   see `Image`, `Behavior`, `Change` and `Case` in src/case.rs
#
# `{any: [...]}` stands for one of its elements. $NAME is the container, $CASE the namespace, $HOST the case's
# directory on the node, $IMAGES the prefix of its repositories, and $PORT and $SERVICE_IP are unique in the run.
# A PersistentVolume is completed with the host file and a bound claim of the same name.

# Volumes
- name: empty-dir
  percent: 25
  spec:
    volumes: [{name: empty, emptyDir: {any: [{}, {medium: Memory}, {medium: Memory, sizeLimit: 8Mi}, {sizeLimit: 1Gi}]}}]
  container:
    volumeMounts:
      - name: empty
        mountPath: {any: [/empty, /empty/, //empty/./, /tmp, /dev/shm, /run, /var/run, /image/link, /with space]}
        readOnly: {any: [false, false, true]}
        mountPropagation: {any: [null, None, HostToContainer]}
  behavior: {appends: [/empty/file, /tmp/file]}
- name: relative-mount-path
  percent: 2
  spec: {volumes: [{name: relative}]}
  container: {volumeMounts: [{name: relative, mountPath: {any: [relative/dir, ./relative]}}]}
- name: sub-path
  percent: 10
  spec: {volumes: [{name: parts, emptyDir: {}}]}
  container:
    env: [{name: PART, value: from/variable}]
    volumeMounts:
      - {name: parts, mountPath: /part, subPath: {any: [a, a/b/c, a/, ./a, .]}}
      - {name: parts, mountPath: /expanded, subPathExpr: $(PART), readOnly: {any: [true, false]}}
      - {name: parts, mountPath: /parts}
  behavior: {appends: [/part/file]}
- name: config-map
  percent: 20
  case: {objects: [{kind: ConfigMap, metadata: {name: files}, data: {a: one, .hidden: two, empty: ""}, binaryData: {b: AAH/}}]}
  spec:
    volumes:
      - name: files
        configMap:
          name: files
          defaultMode: {any: [null, 0o400, 0o755, 0]}
          items: {any: [null, [], [{key: a, path: deep/er/a, mode: 0o600}, {key: b, path: a}], [{key: a, path: ./a}]]}
  container:
    volumeMounts:
      - {name: files, mountPath: /files, readOnly: {any: [true, false]}}
      - {name: files, mountPath: /etc/one-file, subPath: {any: [a, a, misspelled]}}
- name: secret
  percent: 15
  case: {objects: [{kind: Secret, metadata: {name: keys}, stringData: {any: [{a: one, b: two}, {}]}}]}
  spec:
    volumes:
      - name: keys
        secret:
          secretName: {any: [keys, keys, absent]}
          optional: true
          defaultMode: {any: [null, 0o400, 0o440]}
          items: {any: [null, [{key: a, path: a}, {key: absent, path: b}], [{key: a, path: same}, {key: b, path: same}]]}
  container: {volumeMounts: [{name: keys, mountPath: /keys}]}
- name: nested-mounts
  percent: 4
  case:
    objects:
      - {kind: ConfigMap, metadata: {name: outer}, data: {a: one}}
      - {kind: Secret, metadata: {name: inner}, stringData: {b: two}}
  spec:
    volumes:
      - {any: [{name: outer, configMap: {name: outer}}, {name: outer, secret: {secretName: inner}}, {name: outer}]}
      - {name: inner, secret: {secretName: inner}}
  container:
    volumeMounts: [{name: inner, mountPath: {any: [/outer/inner, /outer/deep/inner/]}}, {name: outer, mountPath: /outer}]
- name: projected
  percent: 12
  case:
    objects:
      - {kind: ConfigMap, metadata: {name: projected}, data: {a: one, both: first}}
      - {kind: Secret, metadata: {name: projected}, stringData: {b: two, both: second}}
  spec:
    volumes:
      - name: projected
        projected:
          defaultMode: {any: [null, 0o400, 0o666]}
          sources:
            - configMap: {name: projected}
            - secret: {name: {any: [projected, absent]}, optional: true}
            - serviceAccountToken: {path: dir/token, audience: {any: ["", vault]}, expirationSeconds: {any: [null, 7200]}}
            - downwardAPI: {items: [{path: uid, mode: 0o444, fieldRef: {fieldPath: metadata.uid}}]}
  container: {volumeMounts: [{name: projected, mountPath: /projected}]}
- name: downward-api
  percent: 10
  case: {pod: {metadata: {labels: {a: b, example.com/c: ""}, annotations: {note: "two\nlines \"é\"\t\\"}}}}
  spec:
    volumes:
      - name: downward
        downwardAPI:
          items:
            - {path: labels, fieldRef: {fieldPath: metadata.labels}}
            - {path: annotations, fieldRef: {fieldPath: {any: [metadata.annotations, "metadata.annotations['note']"]}}}
            - {path: cpu, resourceFieldRef: {containerName: $NAME, resource: limits.cpu, divisor: 1m}}
            - {path: memory, resourceFieldRef: {containerName: app1, resource: requests.memory, divisor: 1M}}
  container: {volumeMounts: [{name: downward, mountPath: /downward}]}
- name: host-path
  percent: 12
  case: {hostFiles: {dir: Directory, dir/file: File, socket: Socket, char: CharDevice}}
  spec:
    volumes:
      - name: host
        hostPath:
          any:
            - {path: $HOST/dir/, type: {any: ["", Directory, DirectoryOrCreate]}}
            - {path: $HOST/new/dir, type: {any: ["", DirectoryOrCreate]}}
            - {path: $HOST/dir/file, type: {any: ["", File, FileOrCreate]}}
            - {path: $HOST/new, type: FileOrCreate}
            - {path: $HOST/socket, type: Socket}
            - {path: $HOST/char, type: CharDevice}
  container:
    volumeMounts: [{name: host, mountPath: /host, readOnly: {any: [true, false]}, mountPropagation: {any: [null, HostToContainer]}}]
- name: claim
  percent: 8
  case:
    hostFiles: {data: Directory, data/dir: Directory, data/dir/file: File}
    objects: [{kind: PersistentVolume, metadata: {name: data, annotations: {any: [{}, {pv.beta.kubernetes.io/gid: "4444"}]}}}]
  spec: {volumes: [{name: data, persistentVolumeClaim: {claimName: data, readOnly: {any: [false, false, true]}}}]}
  container: {volumeMounts: [{name: data, mountPath: /data, subPath: {any: ["", dir]}}]}
  behavior: {appends: [/data/new]}
- name: block-claim
  claims: [$NAME privileges]
  case:
    hostFiles: {disk: BlockDevice}
    objects: [{kind: PersistentVolume, metadata: {name: disk}, spec: {volumeMode: Block}}]
  spec: {volumes: [{name: disk, persistentVolumeClaim: {claimName: disk}}]}
  container:
    volumeDevices: [{name: disk, devicePath: /dev/claimed}]
    securityContext: {privileged: {any: [true, true, false]}}
- name: unused-volume
  percent: 3
  spec: {volumes: [{any: [{name: unused}, {name: unused, secret: {secretName: absent}}]}]}
- name: mount-over-managed-file
  percent: 4
  case: {objects: [{kind: ConfigMap, metadata: {name: managed}, data: {file: "# mine\n"}}]}
  spec: {volumes: [{name: managed, configMap: {name: managed}}]}
  container: {volumeMounts: [{name: managed, subPath: file, mountPath: {any: [/etc/hosts, /etc/resolv.conf, /etc/hostname]}}]}
- name: no-token
  percent: 40
  spec: {automountServiceAccountToken: false}

# Environment and command
- name: variables
  percent: 20
  container:
    env:
      - {name: A, value: first}
      - {name: B, value: "$(A) $$(A) $(LATER) $(PLATFORM) $(KUBERNETES_SERVICE_PORT) $( $$$(A) $() $"}
      - {name: A, value: "second, after $(A)"}
      - {name: LATER, value: "a=b\nc"}
      - {name: {any: [EMPTY, HOME, HOSTNAME, TERM, KUBERNETES_PORT, 1 odd.name]}, value: {any: ["", mine]}}
- name: field-variables
  percent: 12
  container:
    env:
      - {name: ADDRESS, valueFrom: {fieldRef: {fieldPath: {any: [status.podIP, status.podIPs, status.hostIP, status.hostIPs]}}}}
      - {name: FIELD, valueFrom: {fieldRef: {fieldPath: {any: [spec.nodeName, spec.serviceAccountName, "metadata.labels['absent']"]}}}}
      - {name: CPU, valueFrom: {resourceFieldRef: {resource: {any: [limits.cpu, requests.cpu]}, divisor: {any: ["0", 1m]}}}}
      - {name: BYTES, valueFrom: {resourceFieldRef: {resource: {any: [limits.memory, requests.memory, limits.ephemeral-storage]}, divisor: 1Mi}}}
- name: variables-from-objects
  percent: 12
  case:
    objects:
      - {kind: ConfigMap, metadata: {name: variables}, data: {A: map, 1st: digit, a.b-c: "$(A)"}, binaryData: {BINARY: YQ==}}
      - {kind: Secret, metadata: {name: variables}, stringData: {A: "secret\n"}}
  container:
    envFrom:
      - {configMapRef: {name: variables}, prefix: {any: ["", P_]}}
      - {secretRef: {name: {any: [variables, absent]}, optional: true}}
    env:
      - {name: KEY, valueFrom: {configMapKeyRef: {name: variables, key: {any: [a.b-c, absent, BINARY]}, optional: true}}}
      - {name: USES_KEY, value: $(KEY) $(A)}
- name: service-links
  percent: 6
  case:
    objects:
      - {kind: Service, metadata: {name: my-db}, spec: {clusterIP: $SERVICE_IP, ports: [{name: a-b, port: 53, protocol: UDP}, {name: c, port: 80}]}}
      - {kind: Service, metadata: {name: headless}, spec: {clusterIP: None}}
  spec: {enableServiceLinks: {any: [true, true, false]}}
- name: command
  percent: 15
  claims: [$NAME command]
  container:
    command: {any: [null, [], [/.stand-in/main, $(A)], [on-path]]}
    args: {any: [null, [], ["", $(STAND_IN), $$(A), $(PATH), $(HOSTNAME)]]}
- name: working-directory
  percent: 10
  container: {workingDir: {any: [/tmp, /not/in/image, /tmp/]}}
- name: terminal
  percent: 6
  container: {tty: {any: [true, false]}, stdin: {any: [true, false]}}
- name: termination-message
  percent: 12
  container:
    terminationMessagePath: {any: [null, /var/message]}
    terminationMessagePolicy: {any: [File, FallbackToLogsOnError]}
  behavior: {appends: {any: [[], [/dev/termination-log, /var/message]]}, codeOnSignal: {any: [0, 143]}}

# Users and privileges
- name: pod-user
  percent: 20
  spec: {securityContext: {runAsUser: {any: [0, 1000, 1234]}, runAsGroup: {any: [null, 0, 4321]}}}
- name: container-user
  percent: 12
  claims: [$NAME user]
  container: {securityContext: {runAsUser: {any: [null, 0, 1000, 65534]}, runAsGroup: {any: [null, 3000]}}}
- name: groups
  percent: 25
  spec:
    securityContext:
      fsGroup: {any: [null, 0, 2000, 5000]}
      fsGroupChangePolicy: {any: [null, OnRootMismatch]}
      supplementalGroups: {any: [null, [7, 5000, 7]]}
- name: capabilities
  percent: 15
  claims: [$NAME privileges]
  container:
    securityContext:
      allowPrivilegeEscalation: {any: [null, true, false]}
      capabilities:
        add: {any: [null, [NET_ADMIN, CHOWN], [net_bind_service], [MISSPELLED], [ALL]]}
        drop: {any: [null, [ALL], [all], [CHOWN, NET_RAW]]}
- name: prefixed-capability
  claims: [$NAME privileges]
  container: {securityContext: {capabilities: {add: [CAP_NET_ADMIN], drop: [CAP_KILL]}}}
- name: privileged
  percent: 5
  claims: [$NAME privileges]
  spec: {volumes: [{name: shared, hostPath: {path: $HOST/shared, type: DirectoryOrCreate}}]}
  container:
    securityContext: {privileged: true, capabilities: {any: [null, {drop: [ALL]}]}}
    volumeMounts: [{name: shared, mountPath: /shared, mountPropagation: {any: [null, Bidirectional]}}]
- name: read-only-root
  percent: 15
  container: {securityContext: {readOnlyRootFilesystem: true}}
- name: seccomp
  percent: 8
  spec: {securityContext: {seccompProfile: {type: RuntimeDefault}}}
  container: {securityContext: {seccompProfile: {any: [null, {type: Unconfined}, {type: Localhost, localhostProfile: allow.json}]}}}

# Namespaces and names
- name: host-network
  percent: 7
  claims: [sysctl, host name]
  spec: {hostNetwork: true, hostname: {any: [null, ignored]}}
- name: host-ipc
  percent: 4
  claims: [sysctl]
  spec: {hostIPC: true}
- name: process-namespace
  percent: 10
  spec: {any: [{hostPID: true}, {shareProcessNamespace: true}]}
- name: sysctls
  percent: 6
  claims: [sysctl]
  spec:
    securityContext:
      sysctls:
        - any:
            - {name: kernel.shm_rmid_forced, value: "1"}
            - {name: net/ipv4/tcp_keepalive_time, value: "60"}
            - {name: net.ipv4.ip_local_port_range, value: 40000 50000}
            - {name: net.ipv4.ip_unprivileged_port_start, value: "80"}
- name: host-name
  percent: 12
  claims: [host name]
  spec:
    any:
      - {hostname: {any: [null, mine]}, subdomain: {any: [null, sub]}, setHostnameAsFQDN: {any: [true, false]}}
      - {hostnameOverride: other.test, subdomain: {any: [null, sub]}}
- name: host-aliases
  percent: 8
  spec: {hostAliases: [{ip: 10.250.0.1, hostnames: [a.test, b]}, {ip: "::1", hostnames: {any: [[], [six]]}}]}
- name: dns
  percent: 12
  spec:
    dnsPolicy: {any: [Default, ClusterFirst, ClusterFirstWithHostNet, None]}
    dnsConfig:
      nameservers: {any: [[10.250.0.1], [10.43.0.10, 127.0.0.1], [127.0.0.1, 127.0.0.2, 127.0.0.3]]}
      searches: {any: [null, [a.test., cluster.local, node.test]]}
      options: {any: [null, [{name: ndots, value: "2"}], [{name: edns0}, {name: rotate, value: ""}]]}

# Resources
- name: resources
  percent: 20
  claims: [resource]
  container:
    resources:
      any:
        - {requests: {cpu: {any: [1m, 15m, "0"]}, memory: {any: [100M, "0", 1500m]}}}
        - {requests: {cpu: 10m, memory: 20Mi}, limits: {cpu: {any: [333m, "64"]}, memory: 0.1Gi}}
        - {limits: {cpu: 100m, memory: 64Mi}}
        - {limits: {cpu: "0", memory: "0", ephemeral-storage: 50Mi}}
- name: pod-resources
  percent: 4
  claims: [resource]
  spec: {resources: {requests: {cpu: 20m, memory: 64Mi}, limits: {any: [{cpu: 500m, memory: 200Mi}, {memory: 200Mi}]}}}

# Images
- name: image-command
  percent: 6
  claims: [$NAME image, $NAME command]
  image:
    config:
      any:
        - {Entrypoint: [/.stand-in/main, $(STAND_IN)], Cmd: [default]}
        - {Entrypoint: null, Cmd: [on-path], Env: null, Labels: null, Volumes: null}
        - {Entrypoint: [""], Cmd: [/.stand-in/main]}
        - {cmd: [/.stand-in/main], env: [LOWER=case]}
  container: {any: [{}, {}, {args: [/.stand-in/main, mine]}, {command: [/.stand-in/main]}]}
- name: image-settings
  percent: 12
  claims: [$NAME image]
  image:
    config:
      Entrypoint: [/.stand-in/main]
      User: {any: ["", app, "1000", "1234", "app:extra", "1000:10", "1234:extra", root]}
      Env: {any: [[], [PATH=/usr/bin, A=image, TWICE=1, TWICE=2, EMPTY=], [PATH=/usr/bin, HOME=/image, HOSTNAME=image]]}
      WorkingDir: {any: ["", /image, /created]}
      StopSignal: {any: ["", SIGQUIT, int, "10", SIGWINCH]}
      Volumes: {any: [null, null, {/anonymous: {}}]}
- name: image-index
  percent: 2
  claims: [$NAME image]
  image:
    platforms:
      any:
        - [unknown/unknown, linux/arm64/v8, linux/amd64/v4, linux/amd64]
        - [windows/amd64, linux/386, linux/arm/v7]
        - [linux/386, linux/amd64/v1, linux/arm64]
- name: image-redirect
  percent: 1
  claims: [$NAME image]
  image: {redirects: true, private: {any: [true, false]}}
  case: {objects: [{kind: Secret, metadata: {name: old}, type: kubernetes.io/dockercfg, stringData: {.dockercfg: '{"http://127.0.0.1:5000/v1/": {"auth": "YTpi"}}'}}]}
  spec: {imagePullSecrets: [{name: old}]}
- name: pull-policy
  percent: 5
  claims: [$NAME image]
  container: {imagePullPolicy: {any: [Always, Never]}}
  spec: {imagePullSecrets: {any: [[], [{name: absent}], [{name: ""}]]}}

# Hooks, probes and stopping
- name: post-start
  percent: 10
  roles: [sidecar, app]
  claims: [$NAME start]
  container: {lifecycle: {postStart: {exec: {command: [/.stand-in/call, postStart, $(STAND_IN)]}}}}
- name: pre-stop
  percent: 15
  roles: [sidecar, app]
  claims: [$NAME stop]
  container:
    lifecycle:
      preStop:
        any:
          - exec: {command: [/.stand-in/call, preStop]}
          - exec: {command: [/absent]}
          - sleep: {seconds: {any: [0, 1]}}
  behavior: {failures: {preStop: {any: [0, 0, 9]}}}
- name: http-pre-stop
  percent: 5
  roles: [sidecar, app]
  # The kubelet cannot run this hook on the host's network.
  claims: [$NAME stop, host-network]
  container: {lifecycle: {preStop: {httpGet: {port: $PORT, path: {any: [/$NAME/preStop, "$NAME/preStop?a=b"]}}}}}
  behavior: {failures: {preStop: {any: [0, 0, 9]}}}
- name: startup-probe
  percent: 10
  roles: [sidecar, app]
  claims: [$NAME startup]
  container: {startupProbe: {httpGet: {port: $PORT, path: /$NAME/startupProbe}, periodSeconds: 1, timeoutSeconds: 30, failureThreshold: 60}}
  behavior: {failures: {startupProbe: 3}}
- name: http-probe
  percent: 12
  roles: [sidecar, app]
  claims: [$NAME readiness]
  container:
    ports: [{name: $NAME, containerPort: $PORT}]
    readinessProbe:
      periodSeconds: 2
      timeoutSeconds: 30
      successThreshold: {any: [1, 2]}
      httpGet:
        port: {any: [$PORT, $NAME]}
        path: {any: [/$NAME/readinessProbe, "$NAME/readinessProbe?a=b&c", "/$NAME/readinessProbe/a b/é#part", /$NAME/readinessProbe/100%]}
        httpHeaders:
          any:
            - []
            - [{name: host, value: a.test}, {name: Accept, value: ""}]
            - [{name: X-Twice, value: a}, {name: x-twice, value: b}, {name: User-Agent, value: mine}]
- name: liveness-probe
  percent: 8
  roles: [sidecar, app]
  claims: [$NAME liveness]
  container:
    livenessProbe:
      any:
        - {exec: {command: [/.stand-in/call, livenessProbe, $(STAND_IN), $(B), $(FIELD)]}, periodSeconds: 5, timeoutSeconds: 30}
        - {tcpSocket: {port: $PORT}, periodSeconds: 5, timeoutSeconds: 30}
- name: readiness-gate
  percent: 3
  spec: {readinessGates: [{conditionType: example.com/gate}]}

# What happens to the pod. Each pod has at most one such story.
- name: completes
  percent: 8
  claims: [story, policy]
  spec: {restartPolicy: {any: [Never, OnFailure]}}
  changes: [{exitAll: {any: [0, 0, 3]}}, {observe: exited}]
- name: exits
  percent: 6
  roles: [sidecar, app]
  claims: [story]
  changes: [{any: [{exit: [$NAME, {any: [0, 1]}]}, {kill: $NAME}]}, {observe: exited}]
- name: init-fails
  percent: 10
  roles: [init]
  claims: [story]
  behavior: {exits: {any: [[1], [2, 3]]}}
- name: crashes-at-first
  percent: 2
  roles: [app]
  claims: [story, $NAME start, $NAME startup]
  behavior: {exits: {any: [[1], [0], [1, 2]]}}
- name: restart-rules
  percent: 1
  roles: [app]
  claims: [story]
  container: {restartPolicy: Never, restartPolicyRules: [{action: Restart, exitCodes: {operator: {any: [In, NotIn]}, values: [42]}}]}
  changes: [{exit: [$NAME, {any: [0, 1, 42]}]}, {observe: exited}]
- name: ignores-signals
  percent: 2
  roles: [sidecar, app]
  claims: [story]
  spec: {terminationGracePeriodSeconds: 12}
  behavior: {ignoresSignals: true}
- name: pre-stop-hangs
  roles: [app]
  claims: [story, $NAME stop]
  spec: {terminationGracePeriodSeconds: 10}
  container: {lifecycle: {preStop: {exec: {command: [/.stand-in/call, preStop]}}}}
  behavior: {hangsIn: preStop, ignoresSignals: true}
- name: post-start-fails
  percent: 1
  roles: [sidecar, app]
  claims: [story, $NAME start]
  container: {lifecycle: {postStart: {exec: {command: [/.stand-in/call, postStart]}}}}
  behavior: {failures: {postStart: 1}}
- name: liveness-fails
  percent: 4
  roles: [sidecar, app]
  claims: [story, $NAME liveness, policy]
  spec: {restartPolicy: {any: [Always, OnFailure, OnFailure, Never]}}
  container: {livenessProbe: {httpGet: {port: $PORT, path: /$NAME/livenessProbe}, periodSeconds: 2, timeoutSeconds: 30}}
  changes: [{failProbe: [$NAME, livenessProbe]}, {observe: unhealthy}]
- name: readiness-fails
  percent: 2
  roles: [sidecar, app]
  claims: [story, $NAME readiness]
  container: {readinessProbe: {httpGet: {port: $PORT, path: /$NAME/readinessProbe}, periodSeconds: 1, timeoutSeconds: 30}}
  changes: [{failProbe: [$NAME, readinessProbe]}, {observe: unready}]
- name: probe-cannot-run
  roles: [sidecar, app]
  claims: [story, $NAME liveness]
  container:
    livenessProbe:
      any:
        - {exec: {command: [/absent]}, periodSeconds: 4, timeoutSeconds: 30, failureThreshold: 1}
        - {httpGet: {port: misspelled}, periodSeconds: 4, failureThreshold: 1}
  changes: [{wait: 10}, {observe: probed}]
- name: deadline
  percent: 1
  claims: [story]
  changes: [{patch: [pods/subject, {spec: {activeDeadlineSeconds: 1}}]}, {observe: expired}]
- name: init-is-pruned
  roles: [init]
  claims: [story]
  changes: [{prune: $NAME}, {wait: 8}, {observe: pruned}]
- name: finished-container-is-pruned
  roles: [app]
  claims: [story, policy]
  spec: {restartPolicy: {any: [Never, OnFailure]}}
  # In a pod that still runs, the kubelet starts the container again and stops updating the status.
  changes: [{exitAll: 0}, {observe: exited}, {prune: $NAME}, {wait: 8}, {observe: pruned}]
- name: objects-change
  percent: 3
  roles: [sidecar, app]
  claims: [story]
  case:
    objects:
      - {kind: ConfigMap, metadata: {name: deleted}, data: {a: one}}
      - {kind: Secret, metadata: {name: edited}, stringData: {a: one, b: two}}
  spec:
    volumes:
      - {name: deleted, configMap: {name: deleted, optional: {any: [true, false]}}}
      - {name: edited, secret: {secretName: edited}}
      - {name: late, configMap: {name: late, optional: true}}
  container:
    env: [{name: EDITED, valueFrom: {secretKeyRef: {name: edited, key: a}}}]
    volumeMounts:
      - {name: deleted, mountPath: /deleted}
      - {name: edited, mountPath: /edited}
      - {name: edited, mountPath: /edited-file, subPath: a}
      - {name: late, mountPath: /late}
  changes:
    - delete: configmaps/deleted
    - patch: [secrets/edited, {data: {a: bmV3, b: null, c: bmV3}}]
    - create: {kind: ConfigMap, metadata: {name: late}, data: {a: one}}
    - patch: [pods/subject, {metadata: {labels: {added: later}}}]
    - wait: 15
    - observe: edited
    - exit: [$NAME, 1]
    - observe: exited
- name: secret-arrives-late
  claims: [story]
  container: {envFrom: [{secretRef: {name: late}}]}
  changes: [{create: {kind: Secret, metadata: {name: late}, stringData: {LATE: here}}}, {wait: 10}, {observe: created}]
- name: registry-goes-down
  percent: 1
  roles: [app]
  claims: [story, $NAME image, policy, image-redirect]
  image: {private: {any: [true, true, false]}}
  case:
    objects:
      - kind: Secret
        metadata: {name: pull}
        type: kubernetes.io/dockerconfigjson
        stringData: {.dockerconfigjson: '{"auths": {"127.0.0.1:5000": {"username": "a", "password": "first"}}}'}
  spec: {imagePullSecrets: [{name: pull}]}
  container: {imagePullPolicy: {any: [IfNotPresent, IfNotPresent, Always]}}
  changes:
    - patch: [secrets/pull, {stringData: {.dockerconfigjson: '{"auths": {"127.0.0.1:5000": {"username": "a", "password": "second"}}}'}}]
    - registryDown
    - wait: 2
    - exit: [$NAME, 1]
    - observe: exited
- name: image-changes
  roles: [app]
  claims: [story, $NAME image]
  case: {images: {next: {}}}
  changes: [{patch: [pods/subject, {spec: {containers: [{name: $NAME, image: "$IMAGES/next:1"}]}}]}, {wait: 8}, {observe: updated}]
- name: resize
  roles: [app]
  claims: [story, resource, policy]
  container:
    resources: {requests: {cpu: 10m, memory: 32Mi}, limits: {cpu: 500m, memory: 64Mi}}
    resizePolicy: [{resourceName: memory, restartPolicy: {any: [NotRequired, RestartContainer]}}]
  changes:
    - patch: [pods/subject/resize, {spec: {containers: [{name: $NAME, resources: {limits: {cpu: 700m, memory: 96Mi}}}]}}]
    - wait: 12
    - observe: resized
- name: ephemeral-container
  roles: [app]
  claims: [story]
  changes:
    - patch:
        - pods/subject/ephemeralcontainers
        - spec: {ephemeralContainers: [{name: debug, image: "127.0.0.1:5000/stand-in:1", targetContainerName: {any: ["", $NAME]}, env: [{name: STAND_IN, value: $CASE/debug}]}]}
    - observe: debugged
    - exit: [debug, 1]
    - observe: exited
- name: deleted-while-starting
  percent: 2
  claims: [story]
  case: {deleteAfterMillis: {any: [0, 100, 300, 600, 1000, 2000]}}

# Pods that cannot start
- name: volume-cannot-be-mounted
  claims: [story]
  spec:
    volumes:
      - any:
          - {name: broken, secret: {secretName: absent}}
          - {name: broken, configMap: {name: kube-root-ca.crt, items: [{key: absent, path: a}]}}
          - {name: broken, hostPath: {path: $HOST/absent/file, type: {any: [Directory, FileOrCreate]}}}
  container: {volumeMounts: [{name: broken, mountPath: /broken}]}
- name: container-cannot-be-created
  percent: 1
  claims: [story, $NAME image, $NAME user, seccomp]
  image: {config: {Entrypoint: [/.stand-in/main], User: {any: ["", app, absent]}}}
  container:
    any:
      - securityContext: {runAsNonRoot: true}
      - securityContext: {seccompProfile: {type: Localhost, localhostProfile: absent}}
      - env: [{name: BROKEN, valueFrom: {configMapKeyRef: {name: kube-root-ca.crt, key: absent}}}]
- name: command-cannot-run
  roles: [init, app]
  claims: [story, $NAME command]
  container: {command: [{any: [/absent, absent, /etc/passwd, /.stand-in/main --flag]}]}
- name: image-cannot-be-pulled
  claims: [story, $NAME image]
  case: {images: {foreign: {platforms: [linux/s390x]}}}
  container:
    image: {any: ["$IMAGES/absent:1", "$IMAGES/foreign:1", "$IMAGES/UPPER:1"]}
    imagePullPolicy: {any: [IfNotPresent, IfNotPresent, Never]}
- name: rejected-by-the-node
  claims: [story, sysctl]
  spec: {any: [{nodeSelector: {absent: label}}, {securityContext: {sysctls: [{name: net.core.somaxconn, value: "99"}]}}]}

# Last, so that the stories above can choose first.
- name: restart-policy
  percent: 40
  claims: [policy]
  spec: {restartPolicy: {any: [Never, OnFailure]}}
