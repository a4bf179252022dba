//! Applies manifests to a throwaway cluster, and reports what its API server says.

use std::sync::Arc;
use std::time::Duration;

use actors::api::manifests;
use anyhow::Result;
use api::kinds::ingress_class::{BUILT_IN_CLASS, INGRESS_CLASS};
use api::kinds::namespace::NAMESPACE;
use api::kinds::read::{items, text};
use api::kinds::storage_class::{LOCAL_CLASS, STORAGE_CLASS};
use api::meta;
use api_json::{Value, json};
use apiserver::ApiServer;
use import_core::{Finding, ObjectId, Severity};
use supervisor::ActorSystem;

use super::documents::Manifest;
use super::report::{HAS_VARIABLES, Report};
use crate::throwaway::Throwaway;

/// The kinds that others depend on, in the order in which they are stored. All others get a dry run, so no webhook of the
/// manifests is ever called.
const STORED: &[&str] = &[
    "Namespace",
    "CustomResourceDefinition",
    "PriorityClass",
    "RuntimeClass",
    "IngressClass",
    "ServiceAccount",
    "ConfigMap",
    "Secret",
    "Service",
    "Middleware",
    "ServersTransport",
    "TLSOption",
];

/// How long a valid CRD may take to be served.
const CRD_TIMEOUT: Duration = Duration::from_secs(5);

/// Validates every manifest, and gives it the namespace in which it would be stored. Returns the default objects of a new
/// cluster that manifests can rely on.
pub(super) fn check(manifests: &mut [Manifest], report: &mut Report) -> Result<Vec<Value>> {
    manifests.sort_by_key(|manifest| {
        STORED.iter().position(|kind| *kind == meta::kind(&manifest.object)).unwrap_or(STORED.len())
    });

    let runtime = Arc::new(tokio::runtime::Builder::new_multi_thread().enable_all().build()?);
    let system = ActorSystem::open(&runtime)?;
    runtime.block_on(async {
        let disabled = actors::controllers::names().filter(|name| *name != "custom-resource-definition");
        let cluster = Throwaway::start(&system, disabled.collect()).await?;

        let client = manifests::client(&cluster.server);
        let ingress_class = client.get(&INGRESS_CLASS, "", BUILT_IN_CLASS).await?;
        let storage_class = client.get(&STORAGE_CLASS, "", LOCAL_CLASS).await?;

        for Manifest { file, object } in manifests {
            for finding in apply(&cluster.server, object).await {
                report.add_finding(file, finding);
            }
        }

        cluster.stop().await?;
        Ok(vec![ingress_class, storage_class])
    })
}

/// Applies one object, or tries it with a dry run, and returns the server's errors and warnings. Sets the object's
/// namespace to the one in which it is stored.
async fn apply(server: &ApiServer, object: &mut Value) -> Vec<Finding> {
    let Some((kind, namespace)) = manifests::locate(server, object) else {
        return vec![import_core::unknown_kind(object)];
    };
    let namespace = namespace.to_owned();
    meta::set(object, "namespace", kind.namespaced().then(|| namespace.as_str().into()));

    let client = manifests::client(server);
    if kind.namespaced() && client.get(&NAMESPACE, "", &namespace).await.is_err() {
        // If the name is invalid, the next request says so.
        let _ = client.create(&NAMESPACE, "", &json!({ "metadata": { "name": namespace } })).await;
    }

    // These Secrets would make the server call the webhooks that they name.
    let is_setting = kind.kind() == "Secret" && namespace == "kube-system" && meta::name(object).starts_with("mesh-");
    let is_dry_run = is_setting || !STORED.contains(&kind.kind());

    let finding = |severity, message| Finding { severity, object: ObjectId::of(object), message };
    let mut warnings = match client.apply(&kind, &namespace, &applicable(object), is_dry_run).await {
        Ok(warnings) => warnings,
        // The namespace's own manifest, or a controller, supplies it.
        Err(error) if kind.kind() == "Pod" && error.to_string().contains("serviceaccount \"") => Vec::new(),
        // A decoding error does not quote the value, which may be a variable in place of a number or a quantity.
        Err(error) if error.to_string().contains("typed patch object") && object.to_string().contains(":\"${") => {
            return vec![finding(Severity::Warning, format!("{HAS_VARIABLES}: {error}"))];
        }
        Err(error) => return vec![finding(Severity::Failure, error.to_string())],
    };

    if kind.kind() == "CustomResourceDefinition" && !becomes_served(server, object).await {
        return vec![finding(Severity::Failure, "its names conflict with those of another CRD".to_owned())];
    }

    // The review reports these too, and knows all the other objects.
    warnings.retain(|warning| warning != controllers::ingress::TRAEFIK_MISSING && !warning.contains("return 503"));
    warnings.into_iter().map(|warning| finding(Severity::Warning, warning)).collect()
}

/// Waits until the API serves a CRD's first served version, and returns whether it does. A CRD without such a version
/// passes.
async fn becomes_served(server: &ApiServer, definition: &Value) -> bool {
    let served = items(definition, "/spec/versions").iter().find(|version| version["served"] == true);
    let Some(version) = served.map(|version| text(version, "/name")) else { return true };
    let group = text(definition, "/spec/group");
    let plural = text(definition, "/spec/names/plural");

    let mut catalog = server.catalog();
    let waiting = catalog.wait_for(|catalog| catalog.by_resource(group, version, plural).is_some());
    tokio::time::timeout(CRD_TIMEOUT, waiting).await.is_ok()
}

/// Returns an object without its conversion webhook, and without what an export added to it.
fn applicable(original: &Value) -> Value {
    let is_exported = !meta::uid(original).is_empty();
    let unwanted: &[&str] = match meta::kind(original) {
        "CustomResourceDefinition" => &["conversion"],
        "Service" if is_exported && original["spec"]["clusterIP"] != "None" => &["clusterIP", "clusterIPs"],
        _ => &[],
    };

    let mut object = import_core::portable(original);
    if let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) {
        spec.retain(|name, _| !unwanted.contains(&name.as_str()));
    }
    object
}
