//! Which selectors select the built-in ingress proxy (ADR 130).
//!
//! The proxy counts as a pod in `kube-system`. It also stands in for the controllers that it replaces, so that a policy
//! that admits Traefik or ingress-nginx keeps working.

use std::net::IpAddr;
use std::sync::Arc;

use api::selector::{Labels, Operator, Requirement};
use serde::{Deserialize, Serialize};

use crate::pod::{NamedPort, Pod};
use crate::policy::Set;
use crate::rule::Protocol;

/// The namespace in which the proxy counts as a pod.
pub const NAMESPACE: &str = "kube-system";

/// If this label of a Namespace is `true`, the proxy counts as any pod of that namespace.
pub const STAND_IN_LABEL: &str = "mesh.dev/ingress-stand-in";

pub(crate) const NAMESPACE_NAME: &str = "kubernetes.io/metadata.name";
const APP_NAME: &str = "app.kubernetes.io/name";

/// The labels in which charts and manifests put a controller's name.
const NAME_LABELS: [&str; 4] = [APP_NAME, "app.kubernetes.io/part-of", "app", "k8s-app"];

/// The port names of ingress-nginx's and Traefik's pods.
const PORTS: [(&str, u16); 4] = [("http", 80), ("https", 443), ("web", 8000), ("websecure", 8443)];

/// A controller that the proxy can replace, as it is usually installed.
struct KnownController {
    class: &'static str,
    /// The values of its pods' [`NAME_LABELS`].
    names: &'static [&'static str],
    /// The namespaces that hold nothing else.
    namespaces: &'static [&'static str],
}

const KNOWN_CONTROLLERS: [KnownController; 2] = [
    KnownController {
        class: "nginx",
        names: &["ingress-nginx", "rke2-ingress-nginx", "nginx-ingress"],
        namespaces: &["ingress-nginx", "nginx-ingress"],
    },
    KnownController { class: "traefik", names: &["traefik"], namespaces: &["traefik", "traefik-system"] },
];

/// An object's labels. Selectors require them to be sorted by key.
pub type LabelPairs = Vec<(String, String)>;

/// What the proxy stands in for. Voters send it to the nodes as JSON, so fields are only ever added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct StandIns {
    /// The names of the replaced controllers.
    controller_names: Vec<String>,
    /// The labels of those controllers' usual namespaces.
    controller_namespaces: Vec<LabelPairs>,
    /// The labels of the namespaces that have [`STAND_IN_LABEL`].
    labelled_namespaces: Vec<LabelPairs>,
}

impl StandIns {
    /// Stands in for `labelled_namespaces`, and for the known controllers whose class the proxy `replaces`.
    pub fn new(
        labelled_namespaces: Vec<LabelPairs>,
        replaces: impl Fn(&str) -> bool,
        namespace_labels: impl Fn(&str) -> Option<LabelPairs>,
    ) -> Self {
        let mut stand_ins = Self { labelled_namespaces, ..Self::default() };

        for controller in KNOWN_CONTROLLERS.iter().filter(|controller| replaces(controller.class)) {
            stand_ins.controller_names.extend(controller.names.iter().map(|&name| name.to_owned()));

            for &namespace in controller.namespaces {
                // The namespace usually came with the controller, so it may not exist here.
                let usual = || [APP_NAME, NAMESPACE_NAME, "name"].map(|key| (key.into(), namespace.into())).into();
                stand_ins.controller_namespaces.push(namespace_labels(namespace).unwrap_or_else(usual));
            }
        }

        stand_ins
    }

    /// Returns whether a peer means a controller that the proxy replaces.
    ///
    /// The peer has to name the controller or its namespace. One that merely fails to exclude it does not count,
    /// because it may be written to exclude the proxy.
    pub(crate) fn are_in(&self, set: &Set) -> bool {
        // A Traefik in the policy's own namespace is part of the application.
        let Set::Among(namespaces, pods) = set else { return false };
        if namespaces.is_nothing() || pods.is_nothing() {
            return false;
        }

        if names_any(namespaces, &self.labelled_namespaces) {
            return true;
        }
        if pods.is_everything() {
            return names_any(namespaces, &self.controller_namespaces);
        }

        self.controller_names.iter().any(|name| names_controller(pods, name))
    }
}

/// Returns whether a selector matches one of these namespaces, but not an arbitrary one.
fn names_any(selector: &Labels, namespaces: &[LabelPairs]) -> bool {
    !selector.matches(&[(NAMESPACE_NAME, "")]) && namespaces.iter().any(|labels| selector.matches(labels))
}

/// Returns whether a pod selector requires a controller's name, and otherwise only labels that its chart sets.
fn names_controller(selector: &Labels, name: &str) -> bool {
    let is_name = |requirement: &Requirement| NAME_LABELS.contains(&requirement.key.as_str());
    let requires_value =
        |requirement: &Requirement| requirement.operator != Operator::Exists && !requirement.holds(None);

    let holds = |requirement: &Requirement| match requirement.key.as_str() {
        _ if is_name(requirement) => requirement.holds(Some(name)),
        "app.kubernetes.io/component" => requirement.holds(Some("controller")),
        // The name of the Helm release, which the user chose.
        "app.kubernetes.io/instance" => true,
        _ => requirement.holds(None),
    };

    let requirements = selector.requirements();
    requirements.iter().any(|requirement| is_name(requirement) && requires_value(requirement))
        && requirements.iter().all(holds)
}

/// Returns the pseudo-pod of the proxies with these source addresses.
pub fn pod(addresses: Vec<IpAddr>, stand_ins: Option<Arc<StandIns>>) -> Pod {
    let port = |(name, number): (&str, u16)| NamedPort { name: name.to_owned(), protocol: Protocol::Tcp, number };

    Pod {
        labels: vec![(APP_NAME.to_owned(), "mesh-ingress".to_owned())],
        addresses,
        ports: PORTS.map(port).into(),
        is_local: false,
        stand_ins,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stands_in_only_where_a_replaced_controller_is_named() {
        let labelled = vec![vec![(NAMESPACE_NAME.to_owned(), "edge".to_owned())]];
        let existing = |name: &str| (name == "traefik-system").then(|| vec![("role".into(), "ingress".into())]);
        let stand_ins = StandIns::new(labelled, |class| class == "traefik", existing);

        let parse = |text: &str| {
            Labels::parse(&text.replace("NS", NAMESPACE_NAME).replace("APP", "app.kubernetes.io")).unwrap()
        };
        for (namespaces, pods, expected) in [
            ("NS=kube-system", "APP/name=traefik", true),
            ("NS=kube-system", "APP/name=traefik,APP/instance=traefik-kube-system", true),
            ("", "app in (traefik,other)", true),
            ("NS=traefik", "", true),
            ("name=traefik", "", true),
            ("role=ingress", "", true),
            ("NS=edge", "app=haproxy", true),
            ("NS=ingress-nginx", "", false),
            ("", "APP/name=ingress-nginx", false),
            ("NS=traefik", "app=crowdsec", false),
            ("NS=kube-system", "APP/name=traefik,tier=internal", false),
            ("NS=kube-system", "APP/name notin (mesh-ingress)", false),
            ("NS notin (kube-system)", "", false),
            ("NS=monitoring", "app", false),
            ("", "app=prometheus", false),
            ("", "APP/instance=shop", false),
        ] {
            let set = Set::Among(parse(namespaces), parse(pods));
            assert_eq!(stand_ins.are_in(&set), expected, "{set}");
        }

        assert!(!stand_ins.are_in(&Set::Within("shop".into(), parse("app=traefik"))));
    }

    #[test]
    fn decodes_the_first_wire_form() {
        let sample = r#"{"controllerNames":["traefik"],"controllerNamespaces":[],"labelledNamespaces":[[["a","b"]]]}"#;
        let stand_ins: StandIns = serde_json::from_str(sample).unwrap();
        assert_eq!(serde_json::to_string(&stand_ins).unwrap(), sample);
    }
}
