//! The status of mesh's GatewayClasses. See <https://gateway-api.sigs.k8s.io/geps/gep-2162/>.

use api::meta;
use api_json::{Value, json};

use super::{CONTROLLER, condition, features};
use crate::views::gateway_api::GatewayClass;

/// If this annotation is `dedicated`, each Gateway of the class gets its own addresses.
const ADDRESSES: &str = "mesh.dev/addresses";

/// The values that select the nodes' addresses. Any other value counts as `dedicated`, so that a typo neither removes
/// addresses nor exposes routes on the nodes.
const SHARED: [&str; 2] = ["", "shared"];

pub(super) fn is_ours(class: &Value) -> bool {
    GatewayClass(class).controller_name() == CONTROLLER
}

/// Returns whether the class belongs to mesh and gives each Gateway its own addresses.
pub(super) fn is_dedicated(class: &Value) -> bool {
    is_ours(class) && !SHARED.contains(&addresses(class))
}

fn addresses(class: &Value) -> &str {
    meta::annotation(class, ADDRESSES).unwrap_or_default()
}

fn message(class: &Value) -> String {
    match addresses(class) {
        value if value == "dedicated" || SHARED.contains(&value) => "Mesh serves Gateways of this class".to_owned(),
        value => format!("{ADDRESSES}: {value:?} is treated as `dedicated`: use `dedicated` or `shared`"),
    }
}

/// Returns the status of a mesh GatewayClass.
pub(super) fn status(class: &Value) -> Value {
    let dedicated = if is_dedicated(class) { features::DEDICATED } else { &[] };
    let mut features: Vec<&str> = features::SHARED.iter().chain(dedicated).map(|feature| feature.name).collect();

    // The API requires sorted features.
    features.sort_unstable();

    json!({
        "conditions": [condition("Accepted", true, "Accepted", &message(class), class)],
        "supportedFeatures": features.iter().map(|name| json!({ "name": name })).collect::<Vec<_>>(),
    })
}

/// Returns whether Mesh serves the Gateways of a class on the nodes' addresses.
#[must_use]
pub fn shares_node_addresses(class: &Value) -> bool {
    is_ours(class) && !is_dedicated(class)
}

#[cfg(test)]
mod tests {
    use api::kinds::read::text;

    use super::*;

    #[test]
    fn annotation_typo_is_reported_and_treated_as_dedicated() {
        for (value, expect) in [("shared", (false, false)), ("dedicated", (true, false)), ("Dedicatd", (true, true))] {
            let class = json!({ "metadata": { "annotations": { ADDRESSES: value } }, "spec": { "controllerName": CONTROLLER } });
            let is_named = text(&status(&class), "/conditions/0/message").contains(value);
            assert_eq!((is_dedicated(&class), is_named), expect, "{value}");
        }
    }
}
