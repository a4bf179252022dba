//! Evaluates BackendTLSPolicies, and applies them to the backends of routes. See
//! <https://gateway-api.sigs.k8s.io/geps/gep-1897/>.

use std::collections::BTreeSet;
use std::sync::Arc;

use api_json::{Value, json};
use imbl::OrdMap;

use super::evaluator::{POLICIES, TrackedLookup};
use super::merged::Gateway;
use super::reference::{self, Referrer};
use super::tls::CaBundle;
use super::{CONTROLLER, Fault, GROUP, condition_unless};
use crate::options::{AltName, BackendTls};
use crate::source::{Backend, Name, Port, Transport};
use crate::views::gateway_api::{self, BackendTlsPolicy};

/// The maximum number of ancestors in a policy's status.
const ANCESTORS_MAX: usize = 16;

/// An evaluated BackendTLSPolicy.
#[derive(Debug, PartialEq)]
pub(super) struct Policy {
    created: String,
    targets: Vec<Target>,
    /// The settings, or why connections to the targets must fail.
    tls: Result<BackendTls, Fault>,
    unresolved: Option<Fault>,
    /// Set if a target names a port that its Service lacks.
    missing_port: Option<Fault>,
}

/// A Service in the policy's namespace.
#[derive(Debug, PartialEq)]
struct Target {
    service: String,
    /// The name of a port. Empty for all ports.
    section: String,
}

impl Policy {
    pub(super) fn read(policy: BackendTlsPolicy<'_>, lookup: &TrackedLookup<'_>) -> Self {
        let namespace = policy.metadata().namespace();
        let services =
            policy.target_refs().into_iter().filter(|spec| reference::is_core_kind(spec.target(), "Service"));
        let targets: Vec<Target> = services
            .map(|spec| Target { service: spec.target().name().into(), section: spec.section_name().into() })
            .collect();

        let from = Referrer { kind: "BackendTLSPolicy", namespace };
        let CaBundle { pem, unresolved } = CaBundle::read(&policy.ca_certificate_refs(), from, "InvalidKind", lookup);

        Self {
            created: policy.metadata().creation_timestamp().to_owned(),
            missing_port: targets.iter().find_map(|target| target.missing_port(namespace, lookup)),
            targets,
            tls: settings(policy, pem),
            unresolved,
        }
    }

    pub(super) fn has_service(&self, name: &str) -> bool {
        self.targets.iter().any(|target| target.service == name)
    }
}

fn settings(policy: BackendTlsPolicy<'_>, cas: String) -> Result<BackendTls, Fault> {
    // Empty `cas` stand for the node's, which must not take the place of a CA that is missing.
    let uses_system = policy.ca_certificate_refs().is_empty();
    if uses_system && policy.well_known_cas() != "System" {
        return Err(Fault::new("Invalid", "set caCertificateRefs, or set wellKnownCACertificates to System"));
    }
    if !uses_system && cas.is_empty() {
        return Err(Fault::new("NoValidCACertificate", "none of caCertificateRefs can be used, so requests fail"));
    }

    let alt_name = |name: gateway_api::SubjectAltName<'_>| match name.type_() {
        "URI" => AltName::Uri(name.uri().into()),
        _ => AltName::Hostname(name.hostname().into()),
    };
    Ok(BackendTls {
        server_name: policy.hostname().into(),
        verifies: true,
        cas,
        alt_names: policy.subject_alt_names().into_iter().map(alt_name).collect(),
        client_certificate: None,
    })
}

impl Target {
    fn missing_port(&self, namespace: &str, lookup: &TrackedLookup<'_>) -> Option<Fault> {
        if self.section.is_empty() {
            return None;
        }

        let service = lookup.get("services", &Name::new(namespace, &self.service))?;
        let mut ports = api_views::Service::of(&service).spec().ports().iter();
        let message = format!("Service {} has no port named {}", self.service, self.section);
        ports.all(|port| port.name() != self.section).then(|| Fault::new("TargetNotFound", message))
    }
}

/// All policies, by name.
#[derive(Clone, Debug, Default)]
pub(super) struct Policies(pub(super) OrdMap<Name, Arc<Policy>>);

impl Policies {
    pub(super) fn in_namespace<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = (&'a Name, &'a Arc<Policy>)> {
        self.0.range(Name::new(namespace, "")..).take_while(move |(name, _)| name.namespace == namespace)
    }

    /// Returns the oldest policy with exactly this target.
    fn winner<'a>(&'a self, namespace: &'a str, target: &Target) -> Option<(&'a Name, &'a Arc<Policy>)> {
        let rivals = self.in_namespace(namespace).filter(|(_, policy)| policy.targets.contains(target));
        rivals.min_by_key(|(name, policy)| (&policy.created, *name))
    }

    /// Makes a backend use TLS if a policy says so. If the settings are invalid, the backend responds with 500.
    pub(super) fn apply(&self, backend: &mut Backend, gateway: &Gateway, lookup: &TrackedLookup<'_>) {
        let Name { namespace, name } = backend.service.clone();
        lookup.track(POLICIES, &Name::new(&namespace, ""));
        if !self.in_namespace(&namespace).any(|(_, policy)| policy.has_service(&name)) {
            return;
        }

        let Port::Number(port) = backend.port else { return };
        let port_name = reference::port_name(&backend.service, port, Transport::Tcp, lookup);
        let mut sections = port_name.into_iter().chain([String::new()]);
        let Some((_, policy)) =
            sections.find_map(|section| self.winner(&namespace, &Target { service: name.clone(), section }))
        else {
            return;
        };

        match (&policy.tls, gateway.client_certificate.clone().transpose()) {
            (Ok(tls), Ok(client_certificate)) => {
                backend.tls = Some(Arc::new(BackendTls { client_certificate, ..tls.clone() }));
            }
            _ => backend.service = Name::default(),
        }
    }

    /// Returns a policy's status for each of the Gateways through which routes lead to its Services.
    pub(super) fn status(&self, name: &Name, object: &Value, gateways: &BTreeSet<&Name>) -> Option<Value> {
        let policy = self.0.get(name)?;

        let mut winners = policy.targets.iter().filter_map(|target| self.winner(&name.namespace, target));
        let conflict = winners.find(|(winner, _)| *winner != name).map(|(winner, _)| {
            Fault::new("Conflicted", format!("the BackendTLSPolicy {} has the same target, and is older", winner.name))
        });

        let rejection = conflict.as_ref().or(policy.tls.as_ref().err()).or(policy.missing_port.as_ref());
        let conditions = [
            condition_unless("Accepted", rejection, object),
            condition_unless("ResolvedRefs", policy.unresolved.as_ref(), object),
        ];

        let reported = BackendTlsPolicy(object).ancestor_statuses();
        let foreign = reported.iter().filter(|status| status.controller_name() != CONTROLLER).count();
        if gateways.is_empty() && foreign == reported.len() {
            return None;
        }

        let ancestor = |gateway: &&Name| {
            let target =
                json!({ "group": GROUP, "kind": "Gateway", "namespace": gateway.namespace, "name": gateway.name });
            json!({ "ancestorRef": target, "controllerName": CONTROLLER, "conditions": conditions })
        };
        let ancestors: Vec<Value> = gateways.iter().take(ANCESTORS_MAX.saturating_sub(foreign)).map(ancestor).collect();
        Some(json!({ "ancestors": ancestors }))
    }
}
