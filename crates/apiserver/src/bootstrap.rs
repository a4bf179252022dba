//! Creates the objects that every cluster has: system namespaces, default roles, ServiceAccounts, priority and storage
//! classes, and the CAs for extension servers. See
//! <https://kubernetes.io/docs/reference/access-authn-authz/rbac/#default-roles-and-role-bindings>.
//!
//! Bootstrapping is idempotent, so every voter may run it on every start. Existing objects are kept, and concurrent
//! runs are safe.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use api::kinds::api_service::{self, API_SERVICE};
use api::kinds::config_map::CONFIG_MAP;
use api::kinds::flow_control::{self, FLOW_SCHEMA, PRIORITY_LEVEL_CONFIGURATION};
use api::kinds::ingress::INGRESS;
use api::kinds::ingress_class::{self, INGRESS_CLASS};
use api::kinds::namespace::NAMESPACE;
use api::kinds::priority_class::{self, PRIORITY_CLASS};
use api::kinds::runtime_class::RUNTIME_CLASS;
use api::kinds::service_account::SERVICE_ACCOUNT;
use api::kinds::service_cidr::SERVICE_CIDR;
use api::kinds::storage_class::{self, STORAGE_CLASS};
use api::kinds::{self, GROUPS, Kind, rbac};
use api::meta;
use api_json::{Value, json};
use auth::User;
use auth::bootstrap::Change;
use futures::future::try_join_all;
use store::{Key, View};
use tracing::warn;

use crate::client::{Client, PatchType};
use crate::credentials::secrets::FrontProxy;
use crate::object;
use crate::server::ApiServer;
use crate::status::ApiError;

/// The [`rank`] of namespaced roles and bindings, which are created last.
const NAMESPACED: usize = 3;

/// The namespaces that every cluster starts with.
pub const NAMESPACES: [&str; 4] = ["default", "kube-system", "kube-public", "kube-node-lease"];

/// The identity with which the API server proxies requests to extension servers.
pub const FRONT_PROXY_USER: &str = "front-proxy-client";

/// The ConfigMap that records when tracking of legacy ServiceAccount tokens began.
const TRACKING: &str = "kube-apiserver-legacy-service-account-token-tracking";

/// The ConfigMap from which extension servers read the CAs.
const AUTHENTICATION: &str = "extension-apiserver-authentication";

/// The RuntimeClasses that manifests for k3s rely on. Each has the handler of the same name.
const RUNTIME_CLASSES: [&str; 10] =
    ["crun", "lunatic", "nvidia", "nvidia-experimental", "slight", "spin", "wasmedge", "wasmer", "wasmtime", "wws"];

/// The store keys of the objects that [`ApiServer::restore_system_objects`] recreates, except for APIServices.
static SYSTEM_KEYS: LazyLock<Vec<Key>> = LazyLock::new(system_keys);

impl ApiServer {
    /// Creates the default objects that are missing.
    ///
    /// # Errors
    /// The first API error, except for conflicts with existing objects.
    pub async fn bootstrap(&self, client_ca_pem: &str) -> Result<(), ApiError> {
        let client = self.bootstrap_client();
        let changes = missing_roles(&client).await?;

        // Controllers act on namespaces and aggregated roles, so create the controllers' permissions first.
        for rank in 0..NAMESPACED {
            apply_rank(&client, &changes, rank).await?;
        }

        ensure_namespaces(&client).await?;
        apply_rank(&client, &changes, NAMESPACED).await?;

        for (name, value, description) in priority_class::SYSTEM {
            let class = json!({ "metadata": { "name": name }, "value": value, "description": description });
            ensure(&client, &PRIORITY_CLASS, "", name, class).await?;
        }

        ensure_storage_classes(&client).await?;
        ingress_class(&client).await?;

        for namespace in NAMESPACES {
            ensure(&client, &SERVICE_ACCOUNT, namespace, "default", json!({ "metadata": { "name": "default" } }))
                .await?;
        }
        ensure_service_cidr(&client, &self.config().service_ranges).await?;

        // An upgraded cluster may have a policy or webhook that rejects them, and works without them.
        if let Err(error) = create_runtime_classes_once(&client).await {
            warn!(%error, "cannot create the default RuntimeClasses; the next leader tries again");
        }

        self.ensure_system_objects(&client, client_ca_pem).await
    }

    /// Recreates the deleted objects that kube-apiserver also maintains while it runs. Does nothing if `view` has them all.
    ///
    /// # Errors
    /// See [`Self::bootstrap`].
    pub async fn restore_system_objects(&self, view: &View, client_ca_pem: &str) -> Result<(), ApiError> {
        let has_api_service = |service: &Value| view.get(&object::key(&API_SERVICE, "", meta::name(service))).is_some();
        if SYSTEM_KEYS.iter().all(|key| view.get(key).is_some()) && self.api_services().iter().all(has_api_service) {
            return Ok(());
        }

        let client = self.bootstrap_client();
        ensure_namespaces(&client).await?;
        self.ensure_system_objects(&client, client_ca_pem).await
    }

    /// Creates the objects that [`Self::restore_system_objects`] also restores, except for the namespaces.
    async fn ensure_system_objects(&self, client: &Client, client_ca_pem: &str) -> Result<(), ApiError> {
        let today = clock::now().strftime("%Y-%m-%d").to_string();
        let tracking = json!({ "metadata": { "name": TRACKING }, "data": { "since": today } });
        ensure(client, &CONFIG_MAP, "kube-system", TRACKING, tracking).await?;

        let services = self.api_services();
        let creations =
            services.iter().map(|service| ensure(client, &API_SERVICE, "", meta::name(service), service.clone()));
        try_join_all(creations).await?;

        ensure_flow_control_defaults(client).await?;
        publish_cas(client, client_ca_pem, self.front_proxy().as_deref()).await
    }

    /// Returns an APIService for each built-in group version that is served.
    fn api_services(&self) -> Vec<Value> {
        let catalog = Arc::clone(&self.catalog().borrow());
        let mut services = Vec::new();

        // The APIService group itself does not need one.
        for group in
            GROUPS.iter().filter(|group| group.name != API_SERVICE.group() && catalog.group(group.name).is_some())
        {
            // The preferred version is listed first, and gets the highest `versionPriority`.
            for (version, rank) in group.versions.iter().rev().zip(1..) {
                let name = api_service::name_of(group.name, version);
                services.push(json!({
                    "metadata": { "name": name, "labels": { api_service::AUTOMANAGED: "onstart" } },
                    "spec": {
                        "group": group.name, "version": version,
                        "groupPriorityMinimum": group.priority, "versionPriority": 15 * rank,
                    },
                }));
            }
        }

        services
    }

    fn bootstrap_client(&self) -> Client {
        self.client().as_user(User::new("system:apiserver", &["system:masters"]), "mesh")
    }
}

fn system_keys() -> Vec<Key> {
    let mut keys = Vec::from(NAMESPACES.map(|name| object::key(&NAMESPACE, "", name)));
    keys.extend([TRACKING, AUTHENTICATION].map(|name| object::key(&CONFIG_MAP, "kube-system", name)));
    keys.extend(flow_control_objects().map(|(kind, default)| object::key(kind, "", meta::name(&default))));
    keys
}

async fn ensure_namespaces(client: &Client) -> Result<(), ApiError> {
    for name in NAMESPACES {
        ensure(client, &NAMESPACE, "", name, json!({ "metadata": { "name": name } })).await?;
    }

    Ok(())
}

/// Creates [`RUNTIME_CLASSES`] only once, so that a user can delete one to make way for a chart's own.
async fn create_runtime_classes_once(client: &Client) -> Result<(), ApiError> {
    const CREATED_ANNOTATION: &str = "mesh.dev/runtime-classes";

    let system = client.get(&NAMESPACE, "", "kube-system").await?;
    if meta::annotation(&system, CREATED_ANNOTATION).is_some() {
        return Ok(());
    }

    let creations = RUNTIME_CLASSES.map(|name| {
        let class = json!({ "metadata": { "name": name }, "handler": name });
        ensure(client, &RUNTIME_CLASS, "", name, class)
    });
    try_join_all(creations).await?;

    let created = json!({ "metadata": { "annotations": { CREATED_ANNOTATION: "created" } } });
    client.patch(&NAMESPACE, "", "kube-system", "", &created, PatchType::MergePatch).await.map(drop)
}

/// Publishes the client CA and the front proxy CA, which extension servers use to authenticate requests.
async fn publish_cas(client: &Client, pem: &str, front_proxy: Option<&FrontProxy>) -> Result<(), ApiError> {
    let mut data = json!({ "client-ca-file": pem });
    if let Some(front_proxy) = front_proxy {
        data["requestheader-client-ca-file"] = front_proxy.authority_pem.as_str().into();
        data["requestheader-allowed-names"] = json!([FRONT_PROXY_USER]).to_string().into();
        for (field, header) in [
            ("requestheader-username-headers", "X-Remote-User"),
            ("requestheader-uid-headers", "X-Remote-Uid"),
            ("requestheader-group-headers", "X-Remote-Group"),
            ("requestheader-extra-headers-prefix", "X-Remote-Extra-"),
        ] {
            data[field] = json!([header]).to_string().into();
        }
    }

    let object = json!({ "metadata": { "name": AUTHENTICATION }, "data": data });
    ensure(client, &CONFIG_MAP, "kube-system", AUTHENTICATION, object).await?;

    let mut object = client.get(&CONFIG_MAP, "kube-system", AUTHENTICATION).await?;
    let stored = object.clone();
    // Keep keys that others have added.
    data.as_object().into_iter().flatten().for_each(|(field, value)| object["data"][field] = value.clone());
    if object == stored {
        return Ok(());
    }

    client.update(&CONFIG_MAP, "", &object).await.map(drop)
}

fn flow_control_objects() -> impl Iterator<Item = (&'static Kind, Value)> {
    let levels = flow_control::defaults::levels().map(|level| (&PRIORITY_LEVEL_CONFIGURATION, level));
    let schemas = flow_control::defaults::schemas().map(|schema| (&FLOW_SCHEMA, schema));
    levels.chain(schemas)
}

/// Creates the default FlowSchemas and PriorityLevelConfigurations.
async fn ensure_flow_control_defaults(client: &Client) -> Result<(), ApiError> {
    try_join_all(flow_control_objects().map(|(kind, object)| async move {
        let name = meta::name(&object).to_owned();
        ensure(client, kind, "", &name, object).await
    }))
    .await
    .map(drop)
}

/// Creates the built-in StorageClasses. The newest default class wins, so `local` becomes one only if there is no other.
async fn ensure_storage_classes(client: &Client) -> Result<(), ApiError> {
    let classes = client.list(&STORAGE_CLASS, "", &[]).await?.records;

    let mut local = local_class();
    if classes.iter().any(|record| storage_class::is_default(&object::decode(record))) {
        meta::set(&mut local, "annotations", None);
    }

    ensure(client, &STORAGE_CLASS, "", storage_class::LOCAL_CLASS, local).await?;
    ensure(client, &STORAGE_CLASS, "", storage_class::FAILOVER_CLASS, failover_class()).await
}

/// Returns the StorageClass for volumes that are directories on a node.
fn local_class() -> Value {
    json!({
        "metadata": {
            "name": storage_class::LOCAL_CLASS, "annotations": { storage_class::DEFAULT_ANNOTATION: "true" },
        },
        "provisioner": storage_class::LOCAL, "reclaimPolicy": "Delete", "volumeBindingMode": "WaitForFirstConsumer",
        "allowVolumeExpansion": true,
    })
}

/// Returns the StorageClass for local volumes that have a replica on another node.
fn failover_class() -> Value {
    let mut class = local_class();
    class["metadata"] = json!({ "name": storage_class::FAILOVER_CLASS });
    class["parameters"] = json!({ "local.mesh.dev/failover-after": "90s", "local.mesh.dev/backup": "auto" });
    class
}

/// Creates the IngressClass of the built-in ingress proxy. It is created only once, so deleting it is permanent. It
/// becomes the default only if there is no other class and no Ingress yet, because existing ones may rely on the
/// absence of a default.
async fn ingress_class(client: &Client) -> Result<(), ApiError> {
    const CREATED_ANNOTATION: &str = "mesh.dev/ingress-class";
    let system = client.get(&NAMESPACE, "", "kube-system").await?;
    if meta::annotation(&system, CREATED_ANNOTATION).is_some() {
        return Ok(());
    }

    let is_first = client.list(&INGRESS_CLASS, "", &[]).await?.records.is_empty()
        && client.list(&INGRESS, "", &[]).await?.records.is_empty();
    let class = json!({
        "metadata": {
            "name": ingress_class::BUILT_IN_CLASS, "annotations": { ingress_class::DEFAULT_ANNOTATION: is_first.to_string() },
        },
        "spec": { "controller": ingress_class::BUILT_IN_CONTROLLER },
    });
    ensure(client, &INGRESS_CLASS, "", ingress_class::BUILT_IN_CLASS, class).await?;

    let marker = json!({ "metadata": { "annotations": { CREATED_ANNOTATION: "made" } } });
    client.patch(&NAMESPACE, "", "kube-system", "", &marker, PatchType::MergePatch).await.map(drop)
}

/// Creates the default ServiceCIDR.
async fn ensure_service_cidr(client: &Client, ranges: &[String]) -> Result<(), ApiError> {
    const NAME: &str = "kubernetes";
    let object = json!({ "metadata": { "name": NAME }, "spec": { "cidrs": ranges } });
    ensure(client, &SERVICE_CIDR, "", NAME, object).await?;

    let mut object = client.get(&SERVICE_CIDR, "", NAME).await?;
    if object.pointer("/status/conditions/0").is_some() {
        return Ok(());
    }

    object["status"] = json!({ "conditions": [{
        "type": "Ready", "status": "True", "reason": "", "message": "Kubernetes Service CIDR is ready",
        "lastTransitionTime": object["metadata"]["creationTimestamp"],
    }] });
    match client.update(&SERVICE_CIDR, "status", &object).await {
        // A conflict means that another writer changed the object first.
        Err(error) if error.code() != 409 => Err(error),
        _ => Ok(()),
    }
}

/// Returns the changes needed to create or complete the default roles and bindings.
async fn missing_roles(client: &Client) -> Result<Vec<Change>, ApiError> {
    let mut present = HashMap::new();
    for kind in [&rbac::CLUSTER_ROLE, &rbac::ROLE, &rbac::CLUSTER_ROLE_BINDING, &rbac::ROLE_BINDING] {
        for record in client.list(kind, "", &[]).await?.records {
            let object = object::decode(&record);
            let id = (kind.kind().to_owned(), meta::namespace(&object).to_owned(), meta::name(&object).to_owned());
            present.insert(id, object);
        }
    }

    let find = |kind: &str, namespace: &str, name: &str| present.get(&(kind.into(), namespace.into(), name.into()));
    Ok(auth::bootstrap::missing(find))
}

fn object_of(change: &Change) -> &Value {
    let (Change::Create(object) | Change::Update(object) | Change::Replace(object)) = change;
    object
}

/// Returns the round in which a change is applied: 0 for ClusterRoleBindings, 1 for plain ClusterRoles, 2 for
/// aggregated ClusterRoles, and [`NAMESPACED`] for Roles and RoleBindings.
fn rank(change: &Change) -> usize {
    let object = object_of(change);
    match (meta::namespace(object).is_empty(), object.get("roleRef"), object.get("aggregationRule")) {
        (false, ..) => NAMESPACED,
        (_, Some(_), _) => 0,
        (_, _, None) => 1,
        _ => 2,
    }
}

async fn apply_rank(client: &Client, changes: &[Change], target_rank: usize) -> Result<(), ApiError> {
    let ranked = changes.iter().filter(|change| rank(change) == target_rank);
    // Apply concurrently so that the writes share commits.
    try_join_all(ranked.map(|change| apply_change(client, change))).await.map(drop)
}

async fn apply_change(client: &Client, change: &Change) -> Result<(), ApiError> {
    let object = object_of(change);
    let (kind, namespace, name) = identify(object)?;
    let result = match change {
        Change::Create(object) => client.create(kind, &namespace, object).await,
        Change::Update(object) => client.update(kind, "", object).await,
        Change::Replace(object) => {
            client.delete(kind, &namespace, &name, &Value::Null).await?;
            client.create(kind, &namespace, object).await
        }
    };

    // A conflict means that another writer created or changed the object first.
    match result {
        Err(error) if error.code() != 409 => Err(error),
        _ => Ok(()),
    }
}

/// Creates the object unless one of that name exists. It is not an error if another writer creates it first.
async fn ensure(client: &Client, kind: &Kind, namespace: &str, name: &str, object: Value) -> Result<(), ApiError> {
    match client.get(kind, namespace, name).await {
        Err(error) if error.code() == 404 => {}
        other => return other.map(|_| ()),
    }
    match client.create(kind, namespace, &object).await {
        Err(error) if error.code() != 409 => Err(error),
        _ => Ok(()),
    }
}

/// Returns an object's kind, namespace and name.
fn identify(object: &Value) -> Result<(&'static Kind, String, String), ApiError> {
    let (group, version) = meta::api_version(object).split_once('/').unwrap_or(("", meta::api_version(object)));
    let kind = kinds::by_kind(group, version, meta::kind(object));
    let kind = kind.ok_or_else(|| ApiError::internal(format!("{} is not served", meta::kind(object))))?;
    Ok((kind, meta::namespace(object).to_owned(), meta::name(object).to_owned()))
}
