//! Finds the Ingresses and IngressRoutes that no controller serves.

use std::collections::BTreeSet;

use api::kinds::daemon_set::DAEMON_SET;
use api_views::{DaemonSet, PodTemplateSpec};
use ingress_core::ingress;

use super::{Problem, Reporting};
use crate::ingress::class_problems;
use crate::resource_ext::ResourceExt;
use crate::{Object, View};

/// The controllers whose IngressClass often comes along from another cluster, each with a word of its image's name.
const IMAGES: [(&str, &str); 2] = [("k8s.io/ingress-nginx", "ingress"), ("traefik.io/ingress-controller", "traefik")];

pub(super) fn check(view: &dyn View) -> Vec<(Object, Problem)> {
    let mut problems = Vec::new();
    for (object, reason, message) in class_problems(view) {
        problems.push((Object::new(object), Problem::new(reason, message).reported(Reporting::StatusOnly)));
    }

    let orphaned = orphaned_classes(view);
    if orphaned.is_empty() {
        return problems;
    }

    for object in view.ingresses().list("") {
        let class = ingress::class(object.as_value());

        // An address shows that a controller runs after all, perhaps outside the cluster.
        if orphaned.contains(class) && object.status().load_balancer().ingress().is_empty() {
            let message = format!(
                "the Ingress has no address, and no Deployment or DaemonSet runs the controller of IngressClass \
                 {class:?}; install it, or have Mesh serve the class (see docs/networking/ingress-classes.md)"
            );
            let problem = Problem::new("NoController", message).reported(Reporting::IfLasting);
            problems.push((Object::new(object.into()), problem));
        }
    }

    problems
}

/// Returns the IngressClasses whose controller does not seem to be installed.
fn orphaned_classes(view: &dyn View) -> BTreeSet<String> {
    let orphaned = view.ingress_classes().list("").filter(|class| {
        IMAGES.iter().any(|(controller, word)| class.spec().controller() == *controller && !runs_image(view, word))
    });
    orphaned.map(|class| class.name().to_owned()).collect()
}

fn runs_image(view: &dyn View, word: &str) -> bool {
    let has_image =
        |pod: &PodTemplateSpec| pod.spec().containers().iter().any(|container| container.image().contains(word));

    view.list(&DAEMON_SET, "").any(|set| has_image(DaemonSet::of(&set).spec().template()))
        || view.deployments().list("").any(|deployment| has_image(deployment.spec().template()))
}
