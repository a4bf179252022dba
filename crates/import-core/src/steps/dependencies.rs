//! Decides what each step waits for, so that a step that fails holds back only those that would be unsafe without it.

use std::collections::BTreeSet;

use api::kinds::read::items;
use api::meta;
use api_json::Value;
use controllers::load_balancer::settings::is_settings;

use crate::draft::Draft;
use crate::model::{Action, Dependencies, Stage, Step};
use crate::object::{ObjectId, built_in_kind, called_services, group, is_custom, template};
use crate::operators::Operators;
use crate::services::is_load_balancer;
use crate::webhooks::Webhook;

/// Sets the dependencies of the steps that follow the stop.
pub(super) fn add(draft: &Draft<'_>, steps: &mut [Step]) {
    let operators = Operators::of(draft.source);
    let mut earlier = BTreeSet::new();

    for step in steps.iter_mut().filter(|step| step.stage != Stage::Prepare) {
        let Some(moved) = draft.moves.get(&step.resource.id) else { continue };
        let mut dependencies = Dependencies::default();

        // An owner that does not exist yet would be dropped, and a Deployment copies its marks to its ReplicaSets.
        if step.stage == Stage::Finish || matches!(step.action, Action::SetOwners(_)) {
            let owners = meta::owner_references(moved.original).iter().filter_map(|owner| draft.source.owner(owner));
            dependencies.required.extend(owners.map(ObjectId::of));
        }
        if step.resource.id.kind.ends_with("WebhookConfiguration") {
            dependencies.required.extend(called_services(moved.original));
        }

        if step.stage == Stage::Start {
            for id in &earlier {
                add_earlier(draft, &operators, moved.original, id, &mut dependencies);
            }
            earlier.insert(step.resource.id.clone());
        }
        step.after = Some(dependencies);
    }
}

/// Adds the object `id` if `object` must not take effect without it.
fn add_earlier(
    draft: &Draft<'_>,
    operators: &Operators<'_>,
    object: &Value,
    id: &ObjectId,
    dependencies: &mut Dependencies,
) {
    let other = draft.moves[id].original;
    let starts_pods = template(object).is_some();

    let is_required = match built_in_kind(other) {
        // Without its pool or its class, something internal would be exposed on the nodes' addresses.
        _ if is_settings(&id.namespace, &id.name) => is_load_balancer(object),
        "IngressClass" => built_in_kind(object) == "Ingress",
        // An operator that already runs starts a custom resource's pods at once.
        _ if is_policy(id) => {
            let applies = id.namespace.is_empty() || id.namespace == meta::namespace(object);
            applies && (starts_pods || is_custom(object))
        }
        _ if !starts_pods => false,
        _ => is_mounted_by(id, object) || is_operated_by(other, object, operators),
    };
    if is_required {
        dependencies.required.insert(id.clone());
    }

    let webhooks = items(other, "/webhooks").iter().map(Webhook);
    for webhook in webhooks.filter(|webhook| webhook.admits_pods_of(object, draft.source)) {
        let set = if webhook.fails_closed() { &mut dependencies.required } else { &mut dependencies.preferred };
        set.insert(id.clone());
    }
}

fn is_policy(id: &ObjectId) -> bool {
    ["LimitRange", "Policy", "PolicyBinding"].iter().any(|ending| id.kind.ends_with(ending))
}

/// A claim is marked before its pods write to it, so that no later import overwrites their data.
fn is_mounted_by(claim: &ObjectId, workload: &Value) -> bool {
    if claim.kind != "PersistentVolumeClaim" || claim.namespace != meta::namespace(workload) {
        return false;
    }

    let mut volumes = template(workload).into_iter().flat_map(|template| template.spec().volumes());
    let mut templates = items(workload, "/spec/volumeClaimTemplates").iter().map(meta::name);
    volumes.any(|volume| volume.persistent_volume_claim().claim_name() == claim.name)
        || templates.any(|name| claim.name.starts_with(&format!("{name}-{}-", meta::name(workload))))
}

/// An operator may initialize a database again if it finds its resource without the status or the owned objects.
fn is_operated_by(object: &Value, workload: &Value, operators: &Operators<'_>) -> bool {
    let mut custom = meta::owner_references(object).iter().chain([object]).filter(|resource| is_custom(resource));
    custom.any(|resource| operators.may_write(&ObjectId::of(workload), group(resource)))
}
