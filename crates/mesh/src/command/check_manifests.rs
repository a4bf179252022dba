//! `mesh check --manifests`: reports what would behave differently on Mesh, by applying manifests to a throwaway cluster.

mod ingresses;
mod rules;

use std::path::Path;
use std::time::Duration;

use actors::manifests::{self, files};
use anyhow::{Context, Result, ensure};
use api::kinds::namespace::NAMESPACE;
use api::kinds::read::{items, text};
use api::meta;
use api_json::{Value, json};
use apiserver::ApiServer;
use serde::Serialize;
use supervisor::ActorSystem;

use crate::check::State;
use crate::text::{Output, printable, table};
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
];

/// How long a valid CRD may take to be served.
const CRD_TIMEOUT: Duration = Duration::from_secs(5);

/// One difference.
#[derive(Debug, Serialize)]
struct Difference {
    state: State,
    file: String,
    object: String,
    message: String,
}

pub(crate) fn run(path: &Path, output: Output) -> Result<()> {
    let (mut objects, mut found) = (Vec::new(), Vec::new());
    let paths = files::list(path).with_context(|| path.display().to_string())?;
    ensure!(!paths.is_empty(), "{} has no .yaml, .yml or .json files", path.display());
    for path in paths {
        let file = path.display().to_string();
        match files::read(&path) {
            // A controller recreates the objects that it owns.
            Ok(read) => objects.extend(
                read.into_iter().filter(|one| meta::controller_of(one).is_none()).map(|one| (file.clone(), one)),
            ),
            Err(error) => {
                found.push(Difference { state: State::Fail, file, object: String::new(), message: error.to_string() })
            }
        }
    }
    // A failed export leaves an empty file, which must not look like a clean result.
    ensure!(!objects.is_empty() || !found.is_empty(), "{} has no objects to check", path.display());
    objects
        .sort_by_key(|(_, object)| STORED.iter().position(|kind| *kind == meta::kind(object)).unwrap_or(STORED.len()));
    let runtime = std::sync::Arc::new(tokio::runtime::Builder::new_multi_thread().enable_all().build()?);
    let system = ActorSystem::open(&runtime)?;
    runtime.block_on(async {
        let disabled = actors::controllers::names().filter(|name| *name != "custom-resource-definition");
        let cluster = Throwaway::start(&system, disabled.collect()).await?;
        let inventory = rules::Inventory::of(objects.iter().map(|(_, object)| object));
        for (file, object) in &objects {
            let name = [meta::kind(object), meta::namespace(object), meta::name(object)]
                .map(str::to_owned)
                .join("/")
                .replace("//", "/");
            let all = apply(&cluster.server, object).await.into_iter().chain(rules::check(object, &inventory));
            found.extend(all.map(|(state, message)| Difference {
                state,
                file: file.clone(),
                object: name.clone(),
                message,
            }));
        }
        cluster.stop().await
    })?;
    output.print(&found, render(&found, objects.len()))?;
    let failed = found.iter().filter(|one| one.state == State::Fail).count();
    ensure!(failed == 0, "{failed} of the differences will keep a manifest from working");
    Ok(())
}

/// Returns what the API server says about an object.
async fn apply(server: &ApiServer, object: &Value) -> Vec<(State, String)> {
    let (client, object) = (manifests::client(server), portable(object));
    let Some((kind, namespace)) = manifests::locate(server, &object) else {
        return Vec::from_iter(rules::unknown_kind(&object));
    };
    if !namespace.is_empty() && client.get(&NAMESPACE, "", namespace).await.is_err() {
        // If the name is invalid, the next request says so.
        let _ = client.create(&NAMESPACE, "", &json!({ "metadata": { "name": namespace } })).await;
    }
    // These Secrets would make the server call the webhooks that they name.
    let is_setting = kind.kind == "Secret" && namespace == "kube-system" && meta::name(&object).starts_with("mesh-");
    let warnings = match client.apply(kind, namespace, &object, is_setting || !STORED.contains(&kind.kind)).await {
        Ok(warnings) => warnings,
        // The namespace's own manifest, or a controller, supplies it.
        Err(error) if kind.kind == "Pod" && error.to_string().contains("serviceaccount \"") => Vec::new(),
        Err(error) => return vec![(State::Fail, error.to_string())],
    };
    let served = items(&object, "/spec/versions").iter().find(|version| version["served"] == true);
    if let Some(version) = served.filter(|_| kind.kind == "CustomResourceDefinition") {
        let (group, plural, mut catalog) =
            (text(&object, "/spec/group"), text(&object, "/spec/names/plural"), server.catalog());
        let waiting = catalog.wait_for(|catalog| catalog.by_resource(group, text(version, "/name"), plural).is_some());
        if tokio::time::timeout(CRD_TIMEOUT, waiting).await.is_err() {
            return vec![(State::Fail, "its names conflict with those of another CRD".to_owned())];
        }
    }
    warnings
        .into_iter()
        // The rules report this too, and know whether the manifests run Traefik.
        .filter(|warning| warning != controllers::ingress::TRAEFIK_MISSING)
        .map(|warning| (if warning.contains("return 503") { State::Fail } else { State::Warn }, warning))
        .collect()
}

/// Removes what the cluster that an object was exported from added to it.
fn portable(object: &Value) -> Value {
    let mut object = object.clone();
    let generated: &[&str] = match meta::kind(&object) {
        "CustomResourceDefinition" => &["conversion"],
        _ if meta::uid(&object).is_empty() => &[],
        "Service" if object["spec"]["clusterIP"] != "None" => &["clusterIP", "clusterIPs"],
        "Job" if object["spec"]["manualSelector"] != true => &["selector"],
        _ => &[],
    };
    let mut remove = |parent: &str, names: &[&str]| {
        let Some(fields) = object.pointer_mut(parent).and_then(Value::as_object_mut) else { return };
        names.iter().for_each(|name| _ = fields.remove(name));
    };
    remove("", &["status"]);
    remove(
        "/metadata",
        &["uid", "resourceVersion", "managedFields", "creationTimestamp", "generation", "deletionTimestamp"],
    );
    remove("/spec", generated);
    remove("/spec/template/metadata/labels", &["controller-uid", "batch.kubernetes.io/controller-uid"]);
    object
}

fn render(found: &[Difference], objects: usize) -> String {
    let rows = found.iter().map(|Difference { state, file, object, message }| {
        [if *state == State::Fail { "FAIL" } else { "warn" }, file, object, message].map(printable).to_vec()
    });
    let plural = if objects == 1 { "" } else { "s" };
    let summary = format!("Checked {objects} object{plural}. Differences: {}.", found.len());
    if found.is_empty() {
        summary
    } else {
        format!("{}\n{summary}", table(&["STATE", "FILE", "OBJECT", "DIFFERENCE"], rows))
    }
}
