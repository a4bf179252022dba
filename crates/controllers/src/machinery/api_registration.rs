//! Maintains an APIService for each group and version that a CRD adds, so that clients can see which server handles it.
//! Spec: <https://kubernetes.io/docs/concepts/extend-kubernetes/api-extension/apiserver-aggregation/>.

use api::kinds::api_service::{API_SERVICE, AUTOMANAGED, name_of};
use api::kinds::custom_resource_definition::{CUSTOM_RESOURCE_DEFINITION as DEFINITION, VERSION_INDEX};
use api::meta;
use api_json::{Value, json};
use api_views::{CustomResourceDefinition, CustomResourceDefinitionVersion};
use jiff::Timestamp;

use crate::{Action, Change, Controller, Key, Kinds, Patch, Plan, Preconditions, Target, View, Watch, change};

/// The APIService registration controller.
pub const CONTROLLER: Controller = Controller {
    name: "api-registration",
    account: "api-registration-controller",
    watches: &[
        Watch { kinds: Kinds::One(&DEFINITION), keys: versions },
        Watch { kinds: Kinds::One(&API_SERVICE), keys: change::itself },
    ],
    on_cluster_change: change::ignore_cluster,
    reconcile,
};

/// The value of the `automanaged` label on APIServices that are created and deleted with their CRDs.
const MANAGED_BY_CRD: &str = "true";

/// Enqueues the APIService of each version that a CRD has, or had before the change.
fn versions(change: &dyn Change, keys: &mut Vec<Key>) {
    for definition in
        change.before_as::<CustomResourceDefinition>().iter().chain(&change.after_as::<CustomResourceDefinition>())
    {
        let group = definition.spec().group();
        let versions = definition.spec().versions().iter();
        keys.extend(versions.map(|version| Key::new("", name_of(group, version.name()))));
    }
}

fn reconcile(view: &dyn View, key: &Key, _: Timestamp) -> Plan {
    let existing = view.get(&API_SERVICE, "", &key.name);
    let is_managed = |service: &Value| meta::label(service, AUTOMANAGED) == Some(MANAGED_BY_CRD);

    let actions = match (existing, desired_spec(view, &key.name)) {
        (None, Some(spec)) => {
            let object =
                json!({ "metadata": { "name": key.name, "labels": { AUTOMANAGED: MANAGED_BY_CRD } }, "spec": spec });
            vec![Action::Create { kind: API_SERVICE.clone(), namespace: String::new(), object }]
        }
        (Some(service), None) if is_managed(&service) => vec![Action::delete_unchanged(&API_SERVICE, &service)],
        (Some(service), Some(spec)) if is_managed(&service) && service["spec"] != spec => vec![Action::Patch {
            target: Target::of(&API_SERVICE, &service),
            part: "",
            patch: Patch::Json(json!([{ "op": "replace", "path": "/spec", "value": spec }])),
            only: Preconditions::unchanged(&service),
        }],
        _ => Vec::new(),
    };
    Plan { actions, wake_at: None }
}

/// Returns the APIService spec if a CRD serves this version.
fn desired_spec(view: &dyn View, name: &str) -> Option<Value> {
    let (version, group) = name.split_once('.')?;
    let is_served = |defined: &CustomResourceDefinitionVersion| defined.name() == version && defined.served();
    let mut definitions = view.custom_resource_definitions().by_index(VERSION_INDEX, name);
    if !definitions.any(|definition| definition.spec().versions().iter().any(is_served)) {
        return None;
    }

    Some(json!({ "group": group, "version": version, "groupPriorityMinimum": 1000, "versionPriority": 100 }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::World;

    const NAME: &str = "v1.example.com";

    fn definition(served: bool) -> Value {
        json!({ "spec": { "group": "example.com", "versions": [{ "name": "v1", "served": served }] } })
    }

    #[test]
    fn api_service_follows_crd_version() {
        let key = Key::new("", NAME);
        let with = |served| World::default().with(&DEFINITION, "", "tabs.example.com", definition(served));
        let woken = World::keys(
            &CONTROLLER,
            &DEFINITION,
            "",
            "tabs.example.com",
            Some(definition(true)),
            Some(definition(false)),
        );
        assert_eq!(woken, [key.clone(), key.clone()]);
        let mut world = with(true);
        world.step(&CONTROLLER, &key);
        let made = world.object(&API_SERVICE, "", NAME);
        assert_eq!(made["spec"]["groupPriorityMinimum"], 1000);
        assert!(world.step(&CONTROLLER, &key).is_empty());
        let mut ended = with(false).with(&API_SERVICE, "", NAME, (*made).clone());
        assert_eq!(ended.step(&CONTROLLER, &key).len(), 1);
        assert!(ended.get(&API_SERVICE, "", NAME).is_none());
        let foreign = json!({ "spec": { "service": { "name": "s", "namespace": "n" } } });
        assert!(with(true).with(&API_SERVICE, "", NAME, foreign).planned(&CONTROLLER, &key).is_empty());
    }
}
