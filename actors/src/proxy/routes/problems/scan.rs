//! Gathers the inputs of [`route_problems::find`] from a voter's state.

use std::time::Duration;

use api::kinds::ingress::INGRESS;
use api::kinds::secret::{SECRET, decoded};
use apiserver::object;
use cluster_view::snapshot::{Snapshot, SnapshotCache, SnapshotSources};
use controllers::Object;
use controllers::route_problems::{self, Problem, ProxyState};
use dataplane::objects::stand_ins;
use ingress::{CertificateError, Certificates};
use ingress_core::certificate::Certificate;
use ingress_core::ingress::MIDDLEWARE_GROUPS;
use ingress_core::{Name, Source, gateway};
use net_pod::dataplane::ObjectKind;
use net_pod::dataplane::wire::ObjectRef;
use net_pod::pod::ingress_address;
use network_policy::{ClusterPolicy, proxy};
use node_base::handles::{Members, PublishedRoutes};
use store::View;

/// Returns whether there is any Ingress, or any object of the Gateway API or of Traefik.
pub(super) fn has_routes(view: &View) -> bool {
    let has_objects = |prefix: &str| view.range(prefix, None).next().is_some();
    let mut groups = MIDDLEWARE_GROUPS.into_iter().chain([gateway::GROUP]);

    has_objects(&object::prefix(&INGRESS, "")) || groups.any(|group| has_objects(&format!("{group}/")))
}

/// Returns all problems. Takes time in proportion to the number of routes.
pub(super) fn run(
    routes: &PublishedRoutes,
    members: &Members,
    sources: &SnapshotSources,
    view: View,
) -> Vec<(Object, Problem)> {
    let Some(published) = routes.get() else { return Vec::new() };

    let members = members.in_view(&view);
    let addresses = members.iter().flat_map(|member| member.pod_ranges.iter().copied()).map(ingress_address);
    let pod = proxy::pod(addresses.collect(), stand_ins::decode(&published));
    let mut state = ProxyState { pod, ..ProxyState::default() };

    for (object, json) in published.iter() {
        let name = Name::new(&object.namespace, &object.name);
        match object.kind {
            ObjectKind::Route => state.sources.extend(Source::decode(json).map(|source| (name, source))),
            ObjectKind::Certificate => {
                state.unusable_secrets.extend(load_error(&view, &name).map(|error| (name, error)));
            }
            ObjectKind::ClusterPolicy => {
                let policy = serde_json::from_slice(json).ok().and_then(|policy| ClusterPolicy::read(&policy));
                state.cluster_policies.extend(policy.map(|policy| (name.name, policy)));
            }
            _ => {}
        }
    }

    let cache = SnapshotCache::default();
    route_problems::find(&Snapshot::new(view, sources, &cache, None), &state, clock::now())
}

/// Returns the time until the next served certificate expires. No write marks that moment.
pub(super) fn until_next_expiry(routes: &PublishedRoutes, view: &View) -> Option<Duration> {
    let published = routes.get()?;
    let now = clock::now();

    let remaining = |name: &ObjectRef| {
        let secret = object::decode(view.get(&object::key(&SECRET, &name.namespace, &name.name))?);
        Duration::try_from(now.duration_until(Certificate::of_secret(&secret)?.not_after)).ok()
    };
    published.keys().filter(|name| name.kind == ObjectKind::Certificate).filter_map(remaining).min()
}

/// Loads a TLS Secret as a proxy does, and describes the failure.
fn load_error(view: &View, name: &Name) -> Option<String> {
    let secret = object::decode(view.get(&object::key(&SECRET, &name.namespace, &name.name))?);
    let part = |key: &str| decoded(&secret, key).unwrap_or_default();

    match Certificates::default().put(name.clone(), &part("tls.crt"), &part("tls.key")).err()? {
        // The parser's error can quote the private key, and more users can read Events than Secrets.
        CertificateError::Pem(_) => Some("tls.crt or tls.key is missing or not valid PEM".to_owned()),
        error => Some(error.to_string()),
    }
}
