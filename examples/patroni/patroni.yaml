# Three PostgreSQL servers with synchronous replication. Patroni elects the primary through the Kubernetes API.
apiVersion: v1
kind: ConfigMap
metadata: { name: postgres, namespace: patroni }
data:
  patroni.yaml: |
    scope: postgres
    kubernetes:
      namespace: patroni
      labels: { app: postgres }
      use_endpoints: true
      ports: [{ name: postgres, port: 5432 }]
    restapi:
      listen: 0.0.0.0:8008
    postgresql:
      listen: 0.0.0.0:5432
      data_dir: /data/postgres
      pgpass: /tmp/pgpass
      authentication:
        superuser: { username: postgres }
        replication: { username: replication }
      pg_hba:
        - local all all peer
        - host all all all scram-sha-256
        - host replication replication all scram-sha-256
      basebackup: { checkpoint: fast }
    bootstrap:
      initdb: [data-checksums, { encoding: UTF8 }, { locale: C }]
      dcs:
        # A commit waits for a standby, and only that standby can be promoted.
        synchronous_mode: true
        # Without a standby, commits wait instead of being stored on one node.
        synchronous_mode_strict: true
        ttl: 20
        loop_wait: 2
        retry_timeout: 9
        postgresql: { use_pg_rewind: true }
---
# It has no selector, because Patroni points its Endpoints at the primary.
apiVersion: v1
kind: Service
metadata: { name: postgres, namespace: patroni }
spec:
  ports: [{ name: postgres, port: 5432 }]
---
apiVersion: v1
kind: ServiceAccount
metadata: { name: postgres, namespace: patroni }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: { name: postgres, namespace: patroni }
rules:
  - { apiGroups: [""], resources: [endpoints], verbs: [get, list, watch, create, patch, update, delete] }
  - { apiGroups: [""], resources: [pods], verbs: [get, list, watch, patch] }
  - { apiGroups: [""], resources: [services], verbs: [create] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: postgres, namespace: patroni }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: postgres }
subjects: [{ kind: ServiceAccount, name: postgres, namespace: patroni }]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: postgres, namespace: patroni }
spec:
  maxUnavailable: 1
  selector: { matchLabels: { app: postgres } }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: postgres, namespace: patroni }
spec:
  replicas: 3
  podManagementPolicy: Parallel
  selector: { matchLabels: { app: postgres } }
  template:
    metadata: { labels: { app: postgres, cluster-name: postgres } }
    spec:
      serviceAccountName: postgres
      securityContext: { runAsUser: 999, runAsGroup: 999 }
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - { topologyKey: kubernetes.io/hostname, labelSelector: { matchLabels: { app: postgres } } }
      containers:
        - name: postgres
          image: example.local/patroni:1
          args: [/config/patroni.yaml]
          env:
            - { name: PATRONI_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: PATRONI_KUBERNETES_POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
            - { name: PATRONI_POSTGRESQL_CONNECT_ADDRESS, value: "$(PATRONI_KUBERNETES_POD_IP):5432" }
            - { name: PATRONI_RESTAPI_CONNECT_ADDRESS, value: "$(PATRONI_KUBERNETES_POD_IP):8008" }
            - { name: PATRONI_RESTAPI_USERNAME, value: patroni }
            - { name: PATRONI_RESTAPI_PASSWORD, valueFrom: { secretKeyRef: { name: postgres, key: api } } }
            - { name: PATRONI_SUPERUSER_PASSWORD, valueFrom: { secretKeyRef: { name: postgres, key: superuser } } }
            - { name: PATRONI_REPLICATION_PASSWORD, valueFrom: { secretKeyRef: { name: postgres, key: replication } } }
          readinessProbe:
            httpGet: { path: /readiness, port: 8008 }
            periodSeconds: 2
            timeoutSeconds: 5
          volumeMounts: [{ name: data, mountPath: /data }, { name: config, mountPath: /config }]
      volumes: [{ name: config, configMap: { name: postgres } }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        # Not local-failover, which could bring a server back without writes that it had confirmed.
        storageClassName: local
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 1Gi } }
