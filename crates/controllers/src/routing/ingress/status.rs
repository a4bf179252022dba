//! Computes the addresses in an Ingress's status, and the warnings about it.

use std::cell::OnceCell;

use api::kinds::ingress::INGRESS;
use api_json::{Value, json};
use api_views::{Ingress, IngressClass};
use ingress_core::classes::shared_ports::Receiver;
use ingress_core::classes::{ClassOwner, Classes, handover};
use ingress_core::ingress::{self, PORTS, Report};
use ingress_core::registry::Findings;
use ingress_core::{IngressAddress, Name, gateway, ingress_address};

use super::allowlists::BlindAllowlists;
use super::{Problem, address, read_settings, traefik};
use crate::node::node_addresses;
use crate::resource_ext::ResourceExt;
use crate::{Action, Patch, Preconditions, Target, View};

/// The status error for a port that a Service occupies.
const TAKEN: &str = "mesh.dev/PortOfService";

/// The cluster state that the status of every Ingress depends on.
pub(super) struct StatusInputs<'a> {
    view: &'a dyn View,
    pub(super) classes: Classes,
    findings: Findings,
    nodes: Vec<IngressAddress>,
    allowlists: OnceCell<BlindAllowlists>,
}

impl<'a> StatusInputs<'a> {
    pub(super) fn read(view: &'a dyn View) -> Self {
        let mut nodes = node_addresses::list(view);

        // An administrator gave such an address to one class, so the others have not lost it.
        let is_of_class = |service: &Name| {
            address::is_class_service(&service.namespace, &service.name)
                && view
                    .services()
                    .get(&service.namespace, &service.name)
                    .is_some_and(|service| service.label(gateway::service::LABEL).is_some())
        };
        let is_shared = |node: &IngressAddress| !node.taken.values().any(is_of_class);
        if nodes.iter().any(is_shared) {
            nodes.retain(is_shared);
        }

        Self {
            view,
            classes: read_settings(view).classes,
            findings: view.gateway_evaluator().findings,
            nodes,
            allowlists: OnceCell::new(),
        }
    }

    /// Returns the report on an Ingress, if Mesh serves it with its current class.
    fn report(&self, ingress: &Ingress) -> Option<&Report> {
        let report = self.findings.ingresses.get(&name_of(ingress))?;
        let class = ingress::class(ingress.as_value());

        (report.class == class && self.classes.serves(class) && !ingress.is_being_deleted()).then_some(report)
    }

    fn dedicated_class(&self, ingress: &Ingress) -> Option<IngressClass> {
        let class = self.view.ingress_classes().get("", ingress::class(ingress.as_value()));
        class.filter(|class| ClassOwner::of(class) == ClassOwner::Dedicated)
    }

    /// Returns the write that the status needs, if any.
    pub(super) fn update(&self, ingress: &Ingress) -> Option<Action> {
        let desired: Vec<Value> = if self.report(ingress)?.is_refused() {
            Vec::new()
        } else if let Some(class) = self.dedicated_class(ingress) {
            address::class_addresses(self.view, &class).iter().map(|ip| json!({ "ip": ip.to_string() })).collect()
        } else {
            self.nodes.iter().filter_map(status_entry).collect()
        };

        if desired == ingress.status().load_balancer().ingress() {
            return None;
        }

        Some(Action::Patch {
            target: Target::of(&INGRESS, ingress.as_value()),
            part: "status",
            patch: Patch::Merge(json!({ "status": { "loadBalancer": { "ingress": desired } } })),
            only: Preconditions::uid(ingress.as_value()),
        })
    }

    /// Returns the parts of an Ingress that are not served as written.
    pub(super) fn rule_problems(&self, ingress: &Ingress) -> Vec<Problem> {
        let Some(report) = self.report(ingress) else { return Vec::new() };
        let rejection =
            self.findings.rejections.get(&gateway::Key { plural: INGRESS.plural(), name: name_of(ingress) });

        let rejected = rejection.into_iter().flat_map(|rejection| rejection.messages());
        let messages = report.messages().into_iter().chain(rejected);
        messages.map(|(reason, message)| Problem::new(ingress.as_value(), reason, message)).collect()
    }

    /// Returns the reason why requests do not reach the controller of an Ingress.
    pub(super) fn class_problem(&self, ingress: &Ingress) -> Option<Problem> {
        if let Some(message) = self.classes.missing_controller(ingress) {
            return Some(Problem::new(ingress.as_value(), "NoController", message));
        }
        if let Some(class) = self.dedicated_class(ingress) {
            return Some(Problem::new(
                ingress.as_value(),
                "AddressPending",
                address::pending_reason(self.view, &class)?,
            ));
        }
        if self.classes.is_for_traefik(ingress) && !self.classes.serves(ingress::class(ingress.as_value())) {
            let lost = || traefik::lost_host(self.view, ingress.as_value(), handover::hosts(ingress), Receiver::Mesh);
            return self
                .allowlists
                .get_or_init(|| BlindAllowlists::read(self.view))
                .problem(ingress.as_value())
                .or_else(lost);
        }
        if self.report(ingress)?.is_refused() {
            return None;
        }

        if let Some(message) = ingress_address::describe_conflicts(&self.nodes, &PORTS) {
            return Some(Problem::new(ingress.as_value(), "PortTaken", message));
        }

        let lost = traefik::lost_host(self.view, ingress.as_value(), handover::hosts(ingress), Receiver::Traefik);
        lost.or_else(|| self.reused_connection(ingress))
    }

    /// Reports a host whose requests a browser may send to Traefik, because one of Traefik's certificates covers it.
    fn reused_connection(&self, ingress: &Ingress) -> Option<Problem> {
        let (host, other) =
            handover::hosts(ingress).find_map(|host| self.findings.misdirected_hosts.get_key_value(host))?;

        let message = format!(
            "Traefik's certificate for {other} also covers {host}, so a browser may reuse that connection and get 404: \
             give Traefik its own address from a pool"
        );
        Some(Problem::new(ingress.as_value(), "CertificateOverlap", message))
    }
}

fn name_of(ingress: &Ingress) -> Name {
    Name::new(ingress.namespace(), ingress.name())
}

/// Returns the status entry for an address, or `None` if Services occupy both ports.
fn status_entry(address: &IngressAddress) -> Option<Value> {
    if PORTS.iter().all(|port| address.is_open(*port)) {
        return Some(json!({ "ip": address.ip }));
    }
    if !PORTS.iter().any(|port| address.is_open(*port)) {
        return None;
    }

    let port_status = |port: u16| {
        let mut status = json!({ "port": port, "protocol": "TCP" });
        if !address.is_open(port) {
            status["error"] = TAKEN.into();
        }
        status
    };
    Some(json!({ "ip": address.ip, "ports": PORTS.map(port_status).to_vec() }))
}
