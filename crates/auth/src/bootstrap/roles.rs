//! The roles of system components, the namespaced roles, and all bindings except those of controllers.

use super::{BindingSpec, CERTIFICATES, EVENTS, READ, RoleSpec, RuleSpec, named, on, role, urls};
use crate::user::{AUTHENTICATED, MASTERS, UNAUTHENTICATED};

/// The permissions of every kubelet. The node authorizer adds those that depend on the node's pods.
pub const NODE_RULES: &[RuleSpec] = &[
    on("create", "authentication.k8s.io", "tokenreviews"),
    on("create", "authorization.k8s.io", "subjectaccessreviews,localsubjectaccessreviews"),
    on(READ, "", "services"),
    on("create,get,list,watch", "", "nodes"),
    on("update,patch", "", "nodes/status"),
    on("update,patch", "", "nodes"),
    EVENTS,
    on(READ, "", "pods"),
    on("create,delete", "", "pods"),
    on("update,patch", "", "pods/status"),
    on("create", "", "pods/eviction"),
    on(READ, "", "secrets,configmaps"),
    on("get", "", "persistentvolumeclaims,persistentvolumes"),
    on("get", "", "endpoints"),
    on("create,get,list,watch", "certificates.k8s.io", "certificatesigningrequests"),
    on("create,get,update,patch,delete", "coordination.k8s.io", "leases"),
    on("get", "storage.k8s.io", "volumeattachments"),
    on("create", "", "serviceaccounts/token"),
    on("get,update,patch", "", "persistentvolumeclaims/status"),
    on(READ, "storage.k8s.io", "csidrivers"),
    on("create,delete,get,patch,update", "storage.k8s.io", "csinodes"),
    on(READ, "node.k8s.io", "runtimeclasses"),
];

/// The roles of system components.
pub const SYSTEM_ROLES: &[RoleSpec] = &[
    role(
        "system:discovery",
        &[urls("get", "/api,/api/*,/apis,/apis/*,/healthz,/livez,/openapi,/openapi/*,/readyz,/version,/version/")],
    ),
    role(
        "system:monitoring",
        &[urls("get", "/healthz,/healthz/*,/livez,/livez/*,/metrics,/metrics/slis,/readyz,/readyz/*")],
    ),
    // Upstream has this rule in the previous role. Released roles never change their rules here, so additions get a new
    // role.
    role("system:monitoring:nodes", &[on("get", "", "nodes/metrics")]),
    role(
        "system:basic-user",
        &[
            on("create", "authorization.k8s.io", "selfsubjectaccessreviews,selfsubjectrulesreviews"),
            on("create", "authentication.k8s.io", "selfsubjectreviews"),
        ],
    ),
    // Mesh-specific: allows `mesh ui`. A session has only the permissions of the user who opened it.
    role("mesh:dashboard-user", &[on("create", "mesh.dev", "dashboardtokens")]),
    role(
        "system:certificates.k8s.io:certificatesigningrequests:nodeclient",
        &[on("create", CERTIFICATES, "certificatesigningrequests/nodeclient")],
    ),
    role(
        "system:certificates.k8s.io:certificatesigningrequests:selfnodeclient",
        &[on("create", CERTIFICATES, "certificatesigningrequests/selfnodeclient")],
    ),
    role(
        "system:certificates.k8s.io:kube-apiserver-client-approver",
        &[named("approve", CERTIFICATES, "signers", "kubernetes.io/kube-apiserver-client")],
    ),
    role(
        "system:certificates.k8s.io:kube-apiserver-client-kubelet-approver",
        &[named("approve", CERTIFICATES, "signers", "kubernetes.io/kube-apiserver-client-kubelet")],
    ),
    role(
        "system:certificates.k8s.io:kubelet-serving-approver",
        &[named("approve", CERTIFICATES, "signers", "kubernetes.io/kubelet-serving")],
    ),
    role(
        "system:certificates.k8s.io:legacy-unknown-approver",
        &[named("approve", CERTIFICATES, "signers", "kubernetes.io/legacy-unknown")],
    ),
    role("system:cluster-trust-bundle-discovery", &[on(READ, CERTIFICATES, "clustertrustbundles")]),
    role("system:public-info-viewer", &[urls("get", "/healthz,/livez,/readyz,/version,/version/")]),
    role("system:node", NODE_RULES),
    role("system:node-problem-detector", &[on("get", "", "nodes"), on("patch", "", "nodes/status"), EVENTS]),
    role(
        "system:node-proxier",
        &[
            on("list,watch", "", "services,endpoints"),
            on(READ, "", "nodes"),
            EVENTS,
            on("list,watch", "discovery.k8s.io", "endpointslices"),
            on("list,watch", "networking.k8s.io", "servicecidrs"),
        ],
    ),
    // Watch only, because nodes receive only part of each watched object.
    role(
        "system:network-policy",
        &[on("watch", "", "pods,namespaces"), on("watch", "networking.k8s.io", "networkpolicies")],
    ),
    role(
        "system:kubelet-api-admin",
        &[
            on(READ, "", "nodes"),
            on("proxy", "", "nodes"),
            on(
                "*",
                "",
                "nodes/proxy,nodes/metrics,nodes/stats,nodes/log,nodes/spec,nodes/checkpoint,nodes/configz,\
                 nodes/healthz,nodes/pods",
            ),
        ],
    ),
    role(
        "system:node-bootstrapper",
        &[on("create,get,list,watch", "certificates.k8s.io", "certificatesigningrequests")],
    ),
    role(
        "system:auth-delegator",
        &[
            on("create", "authentication.k8s.io", "tokenreviews"),
            on("create", "authorization.k8s.io", "subjectaccessreviews"),
        ],
    ),
    role("system:kube-aggregator", &[on(READ, "", "services,endpoints")]),
    role(
        "system:kube-controller-manager",
        &[
            EVENTS,
            on("create", "coordination.k8s.io", "leases"),
            named("get,update", "coordination.k8s.io", "leases", "kube-controller-manager"),
            on("create", "", "secrets,serviceaccounts"),
            on("delete", "", "secrets"),
            on("get", "", "namespaces,secrets,serviceaccounts,configmaps"),
            on("update", "", "secrets,serviceaccounts"),
            on("create", "authentication.k8s.io", "tokenreviews"),
            on("create", "authorization.k8s.io", "subjectaccessreviews"),
            on("list,watch", "*", "*"),
            on("create", "", "serviceaccounts/token"),
        ],
    ),
    role(
        "system:kube-scheduler",
        &[
            EVENTS,
            on("create", "coordination.k8s.io", "leases"),
            named("get,list,update,watch", "coordination.k8s.io", "leases", "kube-scheduler"),
            on(READ, "", "nodes"),
            on("delete,get,list,watch", "", "pods"),
            on("create", "", "pods/binding,bindings"),
            on("patch,update", "", "pods/status"),
            on(READ, "", "replicationcontrollers,services"),
            on(READ, "apps,extensions", "replicasets"),
            on(READ, "apps", "statefulsets"),
            on(READ, "policy", "poddisruptionbudgets"),
            on("get,list,patch,update,watch", "", "persistentvolumeclaims,persistentvolumes"),
            on("create", "authentication.k8s.io", "tokenreviews"),
            on("create", "authorization.k8s.io", "subjectaccessreviews"),
            on(READ, "", "namespaces"),
            on(READ, "storage.k8s.io", "csinodes,csidrivers,csistoragecapacities,storageclasses,volumeattachments"),
            on(READ, "resource.k8s.io", "deviceclasses,resourceclaims,resourceslices"),
            on("patch,update", "resource.k8s.io", "resourceclaims,resourceclaims/status"),
        ],
    ),
    // Creates claims for pods that request devices as extended resources.
    role("system:kube-scheduler:devices", &[on("create,delete", "resource.k8s.io", "resourceclaims")]),
    // Upstream has this rule in the roles of the scheduler and the claim controller. Released roles keep their rules.
    role("system:resource-claim-binder", &[on("patch,update", "resource.k8s.io", "resourceclaims/binding")]),
    // Upstream has this rule in the scheduler's role.
    role("system:device-taint-rule-reader", &[on(READ, "resource.k8s.io", "devicetaintrules")]),
    // Deletes the metrics Services once nothing scrapes them.
    role("system:metrics-services-cleaner", &[on("delete", "", "endpoints,services")]),
    // Additional schedulers are bound to this role as well as to the one above.
    role(
        "system:volume-scheduler",
        &[
            on("get,list,patch,update,watch", "", "persistentvolumeclaims,persistentvolumes"),
            on(READ, "storage.k8s.io", "storageclasses"),
        ],
    ),
    role(
        "system:kube-dns",
        &[on("list,watch", "", "endpoints,services"), on("list,watch", "discovery.k8s.io", "endpointslices")],
    ),
    role(
        "system:persistent-volume-provisioner",
        &[
            on("create,delete,get,list,watch", "", "persistentvolumes"),
            on("get,list,update,watch", "", "persistentvolumeclaims"),
            on(READ, "storage.k8s.io", "storageclasses"),
            on("watch", "", "events"),
            EVENTS,
        ],
    ),
    role(
        "system:service-account-issuer-discovery",
        &[urls(
            "get",
            "/.well-known/openid-configuration,/.well-known/openid-configuration/,/openid/v1/jwks,/openid/v1/jwks/",
        )],
    ),
];

/// Mesh-specific: lets the node lifecycle controller shorten the Lease of a node that is down.
const NODE_LEASE_EXPIRY: &str = "mesh:node-lease-expiry";

/// The namespaced roles.
pub const NAMESPACED_ROLES: &[RoleSpec] = &[
    RoleSpec {
        namespace: "kube-node-lease",
        ..role(NODE_LEASE_EXPIRY, &[on("patch", "coordination.k8s.io", "leases")])
    },
    RoleSpec {
        namespace: "kube-system",
        ..role(
            "extension-apiserver-authentication-reader",
            &[named(READ, "", "configmaps", "extension-apiserver-authentication")],
        )
    },
    RoleSpec {
        namespace: "kube-system",
        ..role(
            "system::leader-locking-kube-controller-manager",
            &[on("watch", "", "configmaps"), named("get,update", "", "configmaps", "kube-controller-manager")],
        )
    },
    RoleSpec {
        namespace: "kube-system",
        ..role(
            "system::leader-locking-kube-scheduler",
            &[on("watch", "", "configmaps"), named("get,update", "", "configmaps", "kube-scheduler")],
        )
    },
];

const CONTROLLER_MANAGER: (&str, &str) = ("User", "system:kube-controller-manager");
const SCHEDULER: (&str, &str) = ("User", "system:kube-scheduler");

/// All bindings except those of controllers.
pub const BINDINGS: &[BindingSpec] = &[
    cluster("cluster-admin", &[("Group", MASTERS)]),
    cluster("system:monitoring", &[("Group", "system:monitoring")]),
    cluster("system:monitoring:nodes", &[("Group", "system:monitoring")]),
    cluster("system:discovery", &[("Group", AUTHENTICATED)]),
    cluster("system:basic-user", &[("Group", AUTHENTICATED)]),
    cluster("mesh:dashboard-user", &[("Group", AUTHENTICATED)]),
    cluster("system:public-info-viewer", &[("Group", AUTHENTICATED), ("Group", UNAUTHENTICATED)]),
    cluster("system:node-proxier", &[("User", "system:kube-proxy")]),
    cluster("system:network-policy", &[("User", "system:network-policy")]),
    cluster("system:kube-controller-manager", &[CONTROLLER_MANAGER]),
    cluster("system:kube-dns", &[("ServiceAccount", "kube-dns")]),
    cluster("system:kube-scheduler", &[SCHEDULER]),
    cluster("system:kube-scheduler:devices", &[SCHEDULER]),
    cluster("system:device-taint-rule-reader", &[SCHEDULER, ("ServiceAccount", "device-taint-eviction-controller")]),
    cluster("system:resource-claim-binder", &[SCHEDULER, ("ServiceAccount", "resource-claim-controller")]),
    cluster("system:metrics-services-cleaner", &[("ServiceAccount", "cluster-services-controller")]),
    cluster("system:volume-scheduler", &[SCHEDULER]),
    cluster("system:cluster-trust-bundle-discovery", &[("Group", "system:serviceaccounts")]),
    cluster("system:service-account-issuer-discovery", &[("Group", "system:serviceaccounts")]),
    // Kubelets use the node authorizer. This empty binding exists because upstream has it.
    cluster("system:node", &[]),
    BindingSpec {
        namespace: "kube-node-lease",
        ..cluster(NODE_LEASE_EXPIRY, &[("ServiceAccount", "node-controller")])
    },
    BindingSpec {
        namespace: "kube-system",
        name: "system::extension-apiserver-authentication-reader",
        role: "extension-apiserver-authentication-reader",
        subjects: &[CONTROLLER_MANAGER, SCHEDULER],
    },
    leader(
        "system::leader-locking-kube-controller-manager",
        &[CONTROLLER_MANAGER, ("ServiceAccount", "kube-controller-manager")],
    ),
    leader("system::leader-locking-kube-scheduler", &[SCHEDULER, ("ServiceAccount", "kube-scheduler")]),
];

const fn cluster(name: &'static str, subjects: &'static [(&'static str, &'static str)]) -> BindingSpec {
    BindingSpec { namespace: "", name, role: name, subjects }
}

const fn leader(name: &'static str, subjects: &'static [(&'static str, &'static str)]) -> BindingSpec {
    BindingSpec { namespace: "kube-system", ..cluster(name, subjects) }
}
