//! Ties the Ingress that a deliberate difference names to the request, so that an unrelated one excuses nothing.

use crate::ingress::case::{Backend, Ingress, Request, Rule};
use crate::ingress::difference::Comparison;
use crate::ingress::uri::Parts;

#[derive(Clone, Copy, Debug)]
pub(super) enum Relation {
    /// The reference forwarded the request to a backend of the Ingress.
    ServedByReference,
    /// Mesh did.
    ServedByMesh,
    /// A rule of the Ingress has the request's host, and a path with which the request's starts.
    Matches,
    /// Such a rule is at least as long as that of another Ingress, which the reference chose if it forwarded at all.
    Competes,
    /// The Ingress competes, and Mesh forwarded the request to it or to a canary.
    Overrides,
}

impl Relation {
    /// Each relation, with the name of its field in a rule.
    pub(super) const FIELDS: [(&str, Self); 5] = [
        ("ingressServedByReference", Self::ServedByReference),
        ("ingressServedByMesh", Self::ServedByMesh),
        ("ingressMatches", Self::Matches),
        ("ingressCompetes", Self::Competes),
        ("ingressOverrides", Self::Overrides),
    ];

    pub(super) fn holds(self, ingress: &Ingress, comparison: &Comparison) -> bool {
        let Comparison { case, reference, mesh } = comparison;
        let mut matching = ingress.rules.iter().filter(|rule| matches(rule, &case.request, &case.ingresses));

        match self {
            Self::ServedByReference => owns(ingress, reference.backend()),
            Self::ServedByMesh => owns(ingress, mesh.backend()),
            Self::Matches => ingress.rules.is_empty() || matching.next().is_some(),
            Self::Overrides => {
                let canaries = case.ingresses.iter().filter(|other| other.is_enabled("canary"));
                let is_served = canaries.chain([ingress]).any(|server| owns(server, mesh.backend()));

                is_served && Self::Competes.holds(ingress, comparison)
            }
            Self::Competes => {
                let mut others = case.ingresses.iter().filter(|other| *other != ingress);
                if reference.delivery.is_none() && !others.any(|other| Self::Matches.holds(other, comparison)) {
                    return false;
                }

                let mut rules = case.ingresses.iter().flat_map(|ingress| &ingress.rules);
                let chosen = rules.find(|rule| Some(rule.backend) == reference.backend());
                let chosen_length = chosen.map_or(0, |rule| literal_prefix(rule).len());

                !owns(ingress, reference.backend()) && matching.any(|rule| literal_prefix(rule).len() >= chosen_length)
            }
        }
    }
}

fn owns(ingress: &Ingress, backend: Option<Backend>) -> bool {
    let mut backends = ingress.rules.iter().map(|rule| rule.backend).chain(ingress.default_backend);
    backends.any(|own| Some(own) == backend)
}

fn literal_prefix(rule: &Rule) -> String {
    rule.path.split(['(', '[', '$', '.']).next().unwrap_or_default().trim_end_matches('/').to_lowercase()
}

fn matches(rule: &Rule, request: &Request, ingresses: &[Ingress]) -> bool {
    let target = Parts::of(&request.target);
    if !target.resolved_path().to_lowercase().starts_with(&literal_prefix(rule)) {
        return false;
    }

    let authority = target.origin.strip_prefix("http://").or(request.host.as_deref()).unwrap_or_default();
    let host = authority.split(':').next().unwrap_or_default().trim_end_matches('.').to_lowercase();

    let on_same_host = ingresses.iter().filter(|ingress| ingress.hosts().contains(rule.host.as_str()));
    let mut names = on_same_host.flat_map(|ingress| ingress.list("server-alias")).chain([rule.host.as_str()]);
    names.any(|name| name.is_empty() || name == host || name.strip_prefix('*').is_some_and(|end| host.ends_with(end)))
}
