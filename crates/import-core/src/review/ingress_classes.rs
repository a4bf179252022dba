//! The differences that follow from the classes of Ingresses.

use std::collections::BTreeSet;

use api::meta;
use api_json::Value;
use api_views::{Ingress, IngressClass};
use ingress_core::classes::handover::NGINX_PREFIX;
use ingress_core::classes::{ADOPTED, DEDICATED_CONTROLLER};
use ingress_core::ingress;

/// The annotations with which an Ingress tells Traefik whether to serve plain HTTP.
const ENTRY_POINT_ANNOTATIONS: [&str; 2] =
    ["traefik.ingress.kubernetes.io/router.entrypoints", "traefik.ingress.kubernetes.io/router.tls"];

/// The classes in a set of manifests.
#[derive(Default)]
pub(super) struct ClassInventory {
    /// The classes that Ingresses name.
    used: BTreeSet<String>,
    /// The classes that have an IngressClass.
    defined: BTreeSet<String>,
}

impl ClassInventory {
    pub(super) fn of<'a>(objects: impl Iterator<Item = &'a Value>) -> Self {
        let mut inventory = Self::default();
        for object in objects {
            match meta::kind(object) {
                "Ingress" => inventory.used.insert(ingress::class(object).to_owned()),
                "IngressClass" => inventory.defined.insert(meta::name(object).to_owned()),
                _ => continue,
            };
        }

        inventory.used.remove("");
        inventory
    }

    /// Returns the warning for an object. `runs` returns whether the manifests have an image with this in its name.
    pub(super) fn check(&self, object: &Value, runs: impl Fn(&str) -> bool) -> Option<String> {
        match meta::kind(object) {
            "IngressClass" => missing_controller(IngressClass::of(object), runs),
            "Ingress" if ingress::class(object).is_empty() && !runs("traefik") => new_redirect(Ingress::of(object)),
            "Ingress" => self.shared_address(ingress::class(object)),
            _ => None,
        }
    }

    /// Several classes usually mean that one of them was not reachable from the Internet.
    fn shared_address(&self, class: &str) -> Option<String> {
        let is_adopted = ADOPTED.iter().any(|(name, _)| *name == class) && !self.defined.contains(class);

        (is_adopted && self.used.len() > 1).then(|| {
            format!(
                "the class {class} is exposed on every address of every node; if it was internal, first create an \
                 IngressClass {class} with the controller {DEDICATED_CONTROLLER}"
            )
        })
    }
}

fn missing_controller(class: &IngressClass, runs: impl Fn(&str) -> bool) -> Option<String> {
    let (program, _) = ADOPTED.iter().find(|(program, _)| class.spec().controller().contains(program))?;

    // Leaving the class out could publish an internal class on the nodes' addresses.
    (!runs(program)).then(|| {
        format!(
            "no workload runs this class's controller; install it, or change the controller to \
             {DEDICATED_CONTROLLER} to have Mesh serve the class at an address of its own"
        )
    })
}

fn new_redirect(ingress: &Ingress) -> Option<String> {
    let decides_itself = meta::annotations(ingress.as_value())
        .any(|(name, _)| name.starts_with(NGINX_PREFIX) || ENTRY_POINT_ANNOTATIONS.contains(&name));

    (!ingress.spec().tls().is_empty() && !decides_itself).then(|| {
        "plain HTTP is redirected to HTTPS, which k3s's Traefik does not do; to serve it, set ingressClassName: traefik"
            .to_owned()
    })
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn advice_keeps_internal_classes_internal() {
        let ingress = |class: &str| json!({ "kind": "Ingress", "spec": { "ingressClassName": class, "tls": [{}] } });
        let class = |controller: &str| json!({ "kind": "IngressClass", "metadata": { "name": "nginx" }, "spec": { "controller": controller } });

        for (objects, expected) in [
            (vec![ingress("nginx"), ingress("")], None),
            (vec![ingress("nginx"), ingress("nginx-public")], Some("exposed on every address")),
            (vec![ingress("nginx"), ingress("traefik"), class(DEDICATED_CONTROLLER)], None),
            (vec![ingress("")], Some("redirected to HTTPS")),
            (vec![class("k8s.io/internal-ingress-nginx")], Some("an address of its own")),
            (vec![class(DEDICATED_CONTROLLER)], None),
        ] {
            let warning = ClassInventory::of(objects.iter()).check(&objects[0], |_| false);

            assert_eq!(warning.is_some(), expected.is_some(), "{objects:?}");
            assert!(warning.unwrap_or_default().contains(expected.unwrap_or_default()), "{objects:?}");
        }
    }
}
