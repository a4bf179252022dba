//! Predicts what will fail or behave differently once a set of objects is in a Mesh cluster.

mod addresses;
mod ingress_classes;
mod pods;
mod routes;
mod snapshot;
mod storage;

use api::meta;
use api::version::RELEASE;
use api_json::Value;
use ingress_classes::ClassInventory;
pub(crate) use storage::unsupported_volume;

use crate::inventory::Inventory;
use crate::model::{Finding, Findings, Severity};
use crate::object::{ObjectId, built_in_kind, group, images, is_custom};
use crate::workloads::is_finished_job;

/// API groups that k3s serves, each with the alternative.
const K3S_GROUPS: &[(&str, &str)] = &[
    ("helm.cattle.io/", "install the Helm controller (see docs/install/from-k3s.md)"),
    ("k3s.cattle.io/", "it is internal to k3s, so leave it out"),
    ("upgrade.cattle.io/", "use `mesh upgrade`"),
    ("traefik.", "install Traefik (see docs/networking/traefik.md); for Middlewares, its CRDs are enough"),
];

/// Traefik's kinds that the built-in ingress reads.
const SUPPORTED_TRAEFIK_KINDS: &[&str] = &["Middleware", "ServersTransport", "TLSOption"];

/// Returns the differences that the API server does not report when `objects` are added to `existing`, most severe first.
/// Every namespaced object must have its namespace.
#[must_use]
pub fn review(objects: &[Value], existing: &[Value]) -> Vec<Finding> {
    let cluster = Inventory::new(existing.iter().chain(objects));
    let classes = ClassInventory::of(cluster.iter().map(|(_, object)| object));
    let mut findings = Findings::default();

    for object in objects {
        pods::check(object, &cluster, &mut findings);
        storage::check(object, &cluster, &mut findings);

        if let Some(message) = classes.check(object, |program| runs(&cluster, program)) {
            findings.warn(object, message);
        }

        let needs_traefik =
            group(object).starts_with("traefik.") && !SUPPORTED_TRAEFIK_KINDS.contains(&meta::kind(object));
        if needs_traefik && !runs(&cluster, "traefik") {
            findings.fail(object, controllers::ingress::TRAEFIK_MISSING);
        }

        if built_in_kind(object) == "CronJob" && object["spec"]["timeZone"].is_null() {
            findings.warn(object, "without timeZone, the schedule is in UTC");
        }

        if is_finished_job(object) {
            findings.warn(object, "has finished, but runs again if it is applied; use `mesh import`, or leave it out");
        }

        if !meta::owner_references(object).is_empty() {
            let message = "the garbage collector deletes it, because its owner gets a new UID; use `mesh import`, or \
                           remove metadata.ownerReferences";
            findings.fail(object, message);
        }
    }

    addresses::check(objects, &cluster, &mut findings);
    routes::check(objects, existing, &cluster, &mut findings);
    findings.into_sorted()
}

/// Returns whether a workload has an image with this in its name.
fn runs(cluster: &Inventory<'_>, program: &str) -> bool {
    cluster.workloads.iter().copied().flat_map(images).any(|image| image.contains(program))
}

/// Describes an object whose kind neither Mesh nor a CRD defines.
#[must_use]
pub fn unknown_kind(object: &Value) -> Finding {
    let version = meta::api_version(object);
    let finding = |severity, message| Finding { severity, object: ObjectId::of(object), message };

    if let Some((_, advice)) = K3S_GROUPS.iter().find(|(prefix, _)| version.starts_with(prefix)) {
        return finding(Severity::Failure, format!("Mesh does not include {version}: {advice}"));
    }
    if !is_custom(object) || !group(object).contains('.') {
        return finding(Severity::Failure, format!("Kubernetes {RELEASE} does not serve this kind in {version}"));
    }
    finding(Severity::Warning, format!("not checked, because the CRD for {version} is missing"))
}
