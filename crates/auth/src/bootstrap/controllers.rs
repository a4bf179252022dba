//! The controller roles, `system:controller:<name>`. Each is bound to the ServiceAccount of that name in kube-system.

use super::{CERTIFICATES, EVENTS, READ, RuleSpec, named, on};

/// The name prefix of controller roles.
pub const PREFIX: &str = "system:controller:";

/// Each controller's ServiceAccount name and permissions.
pub const CONTROLLERS: &[(&str, &[RuleSpec])] = &[
    (
        // Mesh-specific: obtains ACME certificates for Ingresses and Gateways.
        "acme-controller",
        &[on("create,update", "", "secrets"), EVENTS],
    ),
    (
        // Mesh-specific: maintains the Service kube-system/mesh-api and its EndpointSlice.
        "api-address-controller",
        &[
            // Without `patch` on all Services, admission would limit its addresses as it does a tenant's.
            on("create,get,patch", "", "services"),
            named("delete", "", "services", "mesh-api"),
            on("create", "discovery.k8s.io", "endpointslices,endpointslices/restricted"),
            named("get,update", "discovery.k8s.io", "endpointslices", "mesh-api"),
            EVENTS,
        ],
    ),
    (
        // Upstream runs this inside the API server.
        "api-registration-controller",
        &[
            on("get,list,watch", "apiextensions.k8s.io", "customresourcedefinitions"),
            on("create,delete,get,list,patch,update,watch", "apiregistration.k8s.io", "apiservices"),
        ],
    ),
    (
        "attachdetach-controller",
        &[
            on(READ, "", "persistentvolumes,persistentvolumeclaims,pods,nodes"),
            on("patch,update", "", "nodes/status"),
            on("create,delete,get,list,patch,watch", "storage.k8s.io", "volumeattachments"),
            on(READ, "storage.k8s.io", "csidrivers,csinodes"),
            EVENTS,
        ],
    ),
    (
        "certificate-controller",
        &[
            on("delete,get,list,watch", CERTIFICATES, "certificatesigningrequests"),
            on("update", CERTIFICATES, "certificatesigningrequests/status,certificatesigningrequests/approval"),
            named("approve", CERTIFICATES, "signers", "kubernetes.io/kube-apiserver-client-kubelet"),
            named("sign", CERTIFICATES, "signers", SIGNERS),
            on("create", "authorization.k8s.io", "subjectaccessreviews"),
            EVENTS,
        ],
    ),
    ("clusterrole-aggregation-controller", &[on("escalate,get,list,patch,update,watch", RBAC, "clusterroles")]),
    (
        // Mesh-specific: maintains default/kubernetes, kube-system/kube-dns and the metrics Services.
        "cluster-services-controller",
        &[
            on("create,get,list,patch,watch", "", "services"),
            on("create,get,list,update,watch", "", "endpoints"),
            on("create", "", "endpoints/restricted"),
            on("create,delete,get,list,update,watch", "discovery.k8s.io", "endpointslices"),
            on("create", "discovery.k8s.io", "endpointslices/restricted"),
        ],
    ),
    (
        "cronjob-controller",
        &[
            on("get,list,update,watch", "batch", "cronjobs"),
            on("create,delete,get,list,patch,update,watch", "batch", "jobs"),
            on("update", "batch", "cronjobs/status,cronjobs/finalizers"),
            on("delete,list,watch", "", "pods"),
            EVENTS,
        ],
    ),
    (
        "daemon-set-controller",
        &[
            on(READ, "apps,extensions", "daemonsets"),
            on("update", "apps,extensions", "daemonsets/status,daemonsets/finalizers"),
            on("list,watch", "", "nodes"),
            on("create,delete,list,patch,watch", "", "pods"),
            on("create", "", "pods/binding"),
            on("create,delete,get,list,patch,update,watch", "apps", "controllerrevisions"),
            EVENTS,
        ],
    ),
    (
        "deployment-controller",
        &[
            on("get,list,update,watch", "apps,extensions", "deployments"),
            on("update", "apps,extensions", "deployments/status,deployments/finalizers"),
            on("create,delete,get,list,patch,update,watch", "apps,extensions", "replicasets"),
            on("get,list,update,watch", "", "pods"),
            EVENTS,
        ],
    ),
    (
        "device-taint-eviction-controller",
        &[
            on("delete,get,list,watch", "", "pods"),
            on("patch,update", "", "pods/status"),
            on(READ, "resource.k8s.io", "resourceclaims,resourceslices,deviceclasses"),
            EVENTS,
        ],
    ),
    (
        // Upstream has these rules in the role above. Released roles keep their rules.
        "device-taint-rule-controller",
        &[
            on(READ, "", "pods"),
            on(READ, "resource.k8s.io", "devicetaintrules,resourceclaims,resourceslices"),
            on("update", "resource.k8s.io", "devicetaintrules/status"),
        ],
    ),
    (
        "disruption-controller",
        &[
            on(READ, "apps,extensions", "deployments,replicasets"),
            on(READ, "", "replicationcontrollers"),
            on(READ, "policy", "poddisruptionbudgets"),
            on(READ, "apps", "statefulsets"),
            on("update", "policy", "poddisruptionbudgets/status"),
            on("patch,update", "", "pods/status"),
            on("get", "*", "*/scale"),
            EVENTS,
        ],
    ),
    (
        "endpoint-controller",
        &[
            on(READ, "", "services,pods"),
            on("create,delete,get,list,update,watch", "", "endpoints"),
            on("create", "", "endpoints/restricted"),
            EVENTS,
        ],
    ),
    (
        "endpointslice-controller",
        &[
            on(READ, "", "services,pods,nodes"),
            on("update", "", "services/finalizers"),
            on("create,delete,get,list,update,watch", "discovery.k8s.io", "endpointslices"),
            EVENTS,
        ],
    ),
    (
        "endpointslicemirroring-controller",
        &[
            on(READ, "", "services,endpoints"),
            on("update", "", "services/finalizers,endpoints/finalizers"),
            on("create,delete,get,list,update,watch", "discovery.k8s.io", "endpointslices"),
            EVENTS,
        ],
    ),
    (
        "ephemeral-volume-controller",
        &[
            on(READ, "", "pods"),
            on("update", "", "pods/finalizers"),
            on("create,get,list,watch", "", "persistentvolumeclaims"),
            EVENTS,
        ],
    ),
    (
        // Not a Mesh controller. The role exists for an external controller manager, as `route-controller` does for a
        // cloud provider's.
        "expand-controller",
        &[
            on("get,list,patch,update,watch", "", "persistentvolumes"),
            on("patch,update", "", "persistentvolumeclaims/status"),
            on(READ, "", "persistentvolumeclaims"),
            EVENTS,
        ],
    ),
    ("generic-garbage-collector", &[on("delete,get,list,patch,update,watch", "*", "*"), EVENTS]),
    (
        "horizontal-pod-autoscaler",
        &[
            on(READ, "autoscaling", "horizontalpodautoscalers"),
            on("update", "autoscaling", "horizontalpodautoscalers/status"),
            on("get,update", "*", "*/scale"),
            on("list,watch", "", "pods"),
            on("list,watch", "metrics.k8s.io", "pods"),
            on(READ, "custom.metrics.k8s.io", "*"),
            on(READ, "external.metrics.k8s.io", "*"),
            EVENTS,
        ],
    ),
    (
        // Mesh-specific: reconciles Gateways and their routes once their CRDs are installed.
        // The name `gateway-controller` stays with the narrower role that a leader of release 0.4.0 creates.
        "gateway-api-controller",
        &[
            on(READ, "gateway.networking.k8s.io", "*"),
            on(
                "update",
                "gateway.networking.k8s.io",
                "gatewayclasses/status,gateways/status,listenersets/status,httproutes/status,grpcroutes/status,\
                 tlsroutes/status,tcproutes/status,udproutes/status,backendtlspolicies/status",
            ),
            on("create,delete,patch", "", "services"),
        ],
    ),
    (
        // Mesh-specific: creates the GatewayClass `mesh`.
        "gateway-class-controller",
        &[named("patch", "", "namespaces", "kube-system"), on("create", "gateway.networking.k8s.io", "gatewayclasses")],
    ),
    (
        // Mesh-specific: creates the StorageClass and node labels that manifests for k3s rely on.
        // The name `k3s-compat-controller` stays with the different role that release 0.2.0 needs.
        "k3s-prerequisites-controller",
        &[
            on(READ, "", "namespaces,nodes"),
            named("patch", "", "namespaces", "kube-system"),
            on("patch", "", "nodes"),
            on("get,list,watch,create", "storage.k8s.io", "storageclasses"),
        ],
    ),
    (
        // Mesh-specific: publishes the addresses of the Ingresses in its class.
        // The name `ingress-controller` stays with the narrower role of release 0.2.0.
        "ingress-class-controller",
        &[
            on(READ, "networking.k8s.io", "ingresses,ingressclasses"),
            on("patch", "networking.k8s.io", "ingresses,ingresses/status"),
            on("create,delete,patch", "", "services"),
            on(READ, "", "nodes,services"),
            EVENTS,
        ],
    ),
    (
        // Mesh-specific: maintains the Service kube-system/mesh-ingress and its EndpointSlice.
        "ingress-service-controller",
        &[
            named("patch", "", "namespaces", "kube-system"),
            on("create", "", "services"),
            // Without `update` on all slices, admission would limit its endpoints as it does a tenant's.
            on("create,delete,update", "discovery.k8s.io", "endpointslices"),
        ],
    ),
    (
        // Upstream runs this inside the API server.
        "ip-address-repair-controller",
        &[on("create,delete", "networking.k8s.io", "ipaddresses")],
    ),
    (
        "job-controller",
        &[
            on("get,list,patch,update,watch", "batch", "jobs"),
            on("update", "batch", "jobs/status,jobs/finalizers"),
            on("create,delete,list,patch,watch", "", "pods"),
            EVENTS,
        ],
    ),
    (
        "legacy-service-account-token-cleaner",
        &[
            named("get", "", "configmaps", "kube-apiserver-legacy-service-account-token-tracking"),
            on("delete,patch", "", "secrets"),
        ],
    ),
    (
        "namespace-controller",
        &[
            on("delete,get,list,watch", "", "namespaces"),
            on("update", "", "namespaces/finalize,namespaces/status"),
            on("delete,deletecollection,get,list,watch", "*", "*"),
        ],
    ),
    (
        "node-controller",
        &[
            on("delete,get,list,patch,update,watch", "", "nodes"),
            on("patch,update", "", "nodes/status,pods/status"),
            on("delete,get,list,watch", "", "pods"),
            EVENTS,
        ],
    ),
    (
        "persistent-volume-binder",
        &[
            on("create,delete,get,list,update,watch", "", "persistentvolumes"),
            on("update", "", "persistentvolumes/status"),
            on("get,list,update,watch", "", "persistentvolumeclaims"),
            on("update", "", "persistentvolumeclaims/status"),
            on(READ, "storage.k8s.io", "storageclasses"),
            on(READ, "", "pods,nodes"),
            EVENTS,
        ],
    ),
    (
        "pod-garbage-collector",
        &[on("delete,list,watch", "", "pods"), on(READ, "", "nodes"), on("patch", "", "pods/status")],
    ),
    ("pv-protection-controller", &[on("get,list,update,watch", "", "persistentvolumes"), EVENTS]),
    (
        "pvc-protection-controller",
        &[on("get,list,update,watch", "", "persistentvolumeclaims"), on(READ, "", "pods"), EVENTS],
    ),
    (
        // Upstream has these rules in the role above. Released roles keep their rules.
        "pvc-unused-controller",
        &[on(READ, "", "persistentvolumeclaims,pods"), on("update", "", "persistentvolumeclaims/status")],
    ),
    (
        "resource-claim-controller",
        &[
            on(READ, "", "pods"),
            on("update", "", "pods/finalizers"),
            on("create,delete,get,list,watch", "resource.k8s.io", "resourceclaims"),
            on("patch,update", "resource.k8s.io", "resourceclaims,resourceclaims/status"),
            on(READ, "resource.k8s.io", "resourceclaimtemplates"),
            on("patch,update", "", "pods/status"),
            EVENTS,
        ],
    ),
    (
        "replicaset-controller",
        &[
            on("get,list,update,watch", "apps,extensions", "replicasets"),
            on("update", "apps,extensions", "replicasets/status,replicasets/finalizers"),
            on("create,delete,list,patch,watch", "", "pods"),
            EVENTS,
        ],
    ),
    (
        "replication-controller",
        &[
            on("get,list,update,watch", "", "replicationcontrollers"),
            on("update", "", "replicationcontrollers/status,replicationcontrollers/finalizers"),
            on("create,delete,list,patch,watch", "", "pods"),
            EVENTS,
        ],
    ),
    ("resourcequota-controller", &[on("list,watch", "*", "*"), on("update", "", "resourcequotas/status"), EVENTS]),
    (
        "kube-apiserver-serving-clustertrustbundle-publisher",
        &[
            named("attest", CERTIFICATES, "signers", "kubernetes.io/kube-apiserver-serving"),
            on("create,delete,list,update,watch", CERTIFICATES, "clustertrustbundles"),
            EVENTS,
        ],
    ),
    ("podcertificaterequestcleaner", &[on("delete,get,list,watch", CERTIFICATES, "podcertificaterequests")]),
    ("root-ca-cert-publisher", &[on("create,update", "", "configmaps"), EVENTS]),
    ("route-controller", &[on("list,watch", "", "nodes"), on("patch", "", "nodes/status"), EVENTS]),
    ("service-account-controller", &[on("create", "", "serviceaccounts"), EVENTS]),
    (
        // Upstream runs this with the controller manager's own identity.
        "service-account-token-controller",
        &[
            on("delete,get,list,update,watch", "", "secrets"),
            on("get,list,update,watch", "", "serviceaccounts"),
            EVENTS,
        ],
    ),
    (
        "service-controller",
        &[on(READ, "", "services"), on("patch,update", "", "services/status"), on("list,watch", "", "nodes"), EVENTS],
    ),
    (
        "service-cidrs-controller",
        &[
            on("get,list,patch,update,watch", "networking.k8s.io", "servicecidrs"),
            on("patch,update", "networking.k8s.io", "servicecidrs/finalizers,servicecidrs/status"),
            on(READ, "networking.k8s.io", "ipaddresses"),
            EVENTS,
        ],
    ),
    (
        "statefulset-controller",
        &[
            on("create,delete,get,list,patch,update,watch", "", "pods"),
            on(READ, "apps", "statefulsets"),
            on("update", "apps", "statefulsets/status,statefulsets/finalizers"),
            on("create,delete,get,list,patch,update,watch", "apps", "controllerrevisions"),
            on("create,delete,get,list,update,watch", "", "persistentvolumeclaims"),
            on("update", "", "pods/finalizers"),
            EVENTS,
        ],
    ),
    (
        "storage-version-migrator-controller",
        &[
            on("list,patch", "*", "*"),
            on("get", "apiextensions.k8s.io", "customresourcedefinitions"),
            on("patch", "apiextensions.k8s.io", "customresourcedefinitions/status"),
            on("update", "storagemigration.k8s.io", "storageversionmigrations/status"),
        ],
    ),
    ("ttl-controller", &[on("list,patch,update,watch", "", "nodes"), EVENTS]),
    (
        "validatingadmissionpolicy-status-controller",
        &[
            on(READ, "admissionregistration.k8s.io", "validatingadmissionpolicies"),
            on("get,patch,update", "admissionregistration.k8s.io", "validatingadmissionpolicies/status"),
            EVENTS,
        ],
    ),
    ("ttl-after-finished-controller", &[on("delete,get,list,watch", "batch", "jobs"), EVENTS]),
    (
        "volumeattributesclass-protection-controller",
        &[
            on(READ, "", "persistentvolumeclaims,persistentvolumes"),
            on("get,list,update,watch", "storage.k8s.io", "volumeattributesclasses"),
            EVENTS,
        ],
    ),
];

const RBAC: &str = "rbac.authorization.k8s.io";

/// The built-in Kubernetes signers.
const SIGNERS: &str = "kubernetes.io/kube-apiserver-client,kubernetes.io/kube-apiserver-client-kubelet,\
    kubernetes.io/kubelet-serving,kubernetes.io/legacy-unknown";
