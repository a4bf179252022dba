//! Recognizes a MetalLB that handles the Services without a class.
//!
//! MetalLB removes every address that is not in its pools, even if it has none to offer. The two controllers would then
//! overwrite each other as fast as the API allows.

use api::kinds::read::{items, text};
use api::kinds::webhook_configuration::VALIDATING;
use api_views::{Container, Deployment};

use crate::{Change, View};

/// The ValidatingWebhookConfiguration of MetalLB's manifests and chart. Unlike its CRDs, it is removed with MetalLB.
pub const WEBHOOKS: &str = "metallb-webhook-configuration";

/// Returns whether MetalLB's controller runs without a class of its own.
pub(super) fn takes_classless_services(view: &dyn View) -> bool {
    // Only the namespace that this cluster-wide object names counts, so a tenant cannot turn the load balancer off.
    let Some(webhooks) = view.get(&VALIDATING, "", WEBHOOKS) else { return false };
    let mut namespaces =
        items(&webhooks, "/webhooks").iter().map(|webhook| text(webhook, "/clientConfig/service/namespace"));
    let Some(namespace) = namespaces.find(|namespace| !namespace.is_empty()) else { return false };

    let deployments: Vec<Deployment> = view.deployments().list(namespace).collect();
    let running = deployments.iter().filter(|deployment| deployment.spec().replicas_opt() != Some(0));
    let controllers: Vec<&Container> = running.filter_map(controller).collect();

    // MetalLB's operator runs the same image a second time for the webhooks, and gives that one no class.
    !controllers.is_empty() && !controllers.into_iter().any(has_class)
}

/// Returns whether a change of a Deployment or a webhook configuration can affect [`takes_classless_services`].
pub(super) fn is_affected_by(change: &dyn Change) -> bool {
    if change.kind().is(&VALIDATING) {
        return change.name() == WEBHOOKS;
    }

    let versions = [change.before_as::<Deployment>(), change.after_as::<Deployment>()];
    versions.iter().flatten().any(|deployment| controller(deployment).is_some())
}

/// Mirrors spell the image `metallb/controller` or `metallb-controller`.
fn controller(deployment: &Deployment) -> Option<&Container> {
    let mut containers = deployment.spec().template().spec().containers().iter();
    containers.find(|container| container.image().contains("metallb") && container.image().contains("controller"))
}

fn has_class(controller: &Container) -> bool {
    let mut flags =
        controller.args().iter().filter_map(|arg| arg.as_str()?.trim_start_matches('-').strip_prefix("lb-class"));
    // The value follows an equals sign, or is the next argument.
    flags.any(|value| value != "=")
}
