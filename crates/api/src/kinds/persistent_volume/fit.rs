//! Matches claims to volumes. Used by the binding controller, and by the scheduler for one node's volumes.
//!
//! See <https://kubernetes.io/docs/concepts/storage/persistent-volumes/#binding>.

use api_json::Value;

use super::super::read::{items, text};
use crate::meta;
use crate::quantity::{Format, Quantity};
use crate::selector::Labels;

/// The legacy storage class annotation. It takes precedence over the field.
pub const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";

/// Returns the storage class of a volume or claim. An empty string means no class; `None` means unset, so a claim may
/// get the default class.
#[must_use]
pub fn class(object: &Value) -> Option<&str> {
    meta::annotation(object, CLASS_ANNOTATION).or_else(|| object.pointer("/spec/storageClassName")?.as_str())
}

/// Returns whether the volume's `claimRef` refers to this claim.
#[must_use]
pub fn is_for(volume: &Value, claim: &Value) -> bool {
    let claim_ref = |field: &str| text(volume, &format!("/spec/claimRef/{field}"));
    claim_ref("namespace") == meta::namespace(claim)
        && claim_ref("name") == meta::name(claim)
        && (claim_ref("uid").is_empty() || claim_ref("uid") == meta::uid(claim))
        && !claim_ref("name").is_empty()
}

/// Picks the volume for a claim: one reserved for it, otherwise the suitable one with the fewest access modes and then
/// the smallest size.
///
/// # Errors
/// Fails if the claim's selector is invalid.
pub fn best<'a, V: AsRef<Value>>(
    claim: &Value,
    volumes: impl IntoIterator<Item = &'a V>,
) -> Result<Option<&'a V>, String> {
    let requirements = Requirements::of(claim)?;
    let mut free = Vec::new();

    for volume in volumes {
        let object = volume.as_ref();
        if !requirements.is_compatible(object) {
            continue;
        }
        let is_claimed = object.pointer("/spec/claimRef").is_some_and(Value::is_object);
        if is_claimed && is_for(object, claim) {
            return Ok(Some(volume));
        }
        if !is_claimed && requirements.is_eligible(object) {
            free.push(volume);
        }
    }

    let rank = |object: &Value| (items(object, "/spec/accessModes").len(), size(object, "/spec/capacity/storage"));
    Ok(free.into_iter().min_by(|object, other| rank(object.as_ref()).cmp(&rank(other.as_ref()))))
}

/// The requirements of a claim.
struct Requirements<'a> {
    claim: &'a Value,
    size: Quantity,
    labels: Option<Labels>,
}

impl<'a> Requirements<'a> {
    fn of(claim: &'a Value) -> Result<Self, String> {
        let selector = claim.pointer("/spec/selector").filter(|selector| selector.is_object());
        let labels = selector.map(Labels::from_object).transpose().map_err(|error| error.to_string())?;
        Ok(Self { claim, size: size(claim, "/spec/resources/requests/storage"), labels })
    }

    /// Checks the requirements that apply to every volume, even a pre-bound one.
    fn is_compatible(&self, volume: &Value) -> bool {
        let attributes = |object| text(object, "/spec/volumeAttributesClassName");
        size(volume, "/spec/capacity/storage") >= self.size
            && mode(volume) == mode(self.claim)
            && attributes(volume) == attributes(self.claim)
            && !meta::is_being_deleted(volume)
    }

    /// Checks the further requirements for a volume that is not pre-bound.
    fn is_eligible(&self, volume: &Value) -> bool {
        let offered = items(volume, "/spec/accessModes");
        text(volume, "/status/phase") == "Available"
            && class(volume).unwrap_or_default() == class(self.claim).unwrap_or_default()
            && items(self.claim, "/spec/accessModes").iter().all(|mode| offered.contains(mode))
            && self.labels.as_ref().is_none_or(|labels| labels.matches(&meta::labels(volume).collect::<Vec<_>>()))
    }
}

fn size(object: &Value, at: &str) -> Quantity {
    object
        .pointer(at)
        .and_then(|one| Quantity::from_json(one).ok())
        .unwrap_or(Quantity::from_nanos(0, Format::BinarySi))
}

fn mode(object: &Value) -> &str {
    Some(text(object, "/spec/volumeMode")).filter(|mode| !mode.is_empty()).unwrap_or("Filesystem")
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    struct Named(Value);

    impl AsRef<Value> for Named {
        fn as_ref(&self) -> &Value {
            &self.0
        }
    }

    /// Builds a 1 GiB `ReadWriteOnce` claim of class `c`, and applies a patch.
    fn claim(change: &Value) -> Value {
        let spec = json!({
            "storageClassName": "c", "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Gi" } },
        });
        changed(json!({ "metadata": { "name": "k", "namespace": "n", "uid": "u" }, "spec": spec }), change)
    }

    /// Builds a volume that matches that claim, and applies a patch.
    fn volume(name: &str, change: &Value) -> Named {
        let spec = json!({
            "storageClassName": "c", "accessModes": ["ReadWriteOnce"], "capacity": { "storage": "1Gi" },
        });
        let metadata = json!({ "name": name, "labels": { "disk": "fast" } });
        Named(changed(json!({ "metadata": metadata, "spec": spec, "status": { "phase": "Available" } }), change))
    }

    fn changed(mut object: Value, change: &Value) -> Value {
        crate::patch::merge(&mut object, change.to_string().as_bytes()).expect("a patch");
        object
    }

    fn taken<'a>(claim: &Value, volumes: &'a [Named]) -> Option<&'a str> {
        best(claim, volumes).expect("a selector").map(|volume| meta::name(&volume.0))
    }

    #[test]
    fn checks_all_requirements() {
        let spec = |spec: Value| json!({ "spec": spec });
        let cases = [
            (json!({}), json!({}), true),
            (json!({}), spec(json!({ "capacity": { "storage": "1023Mi" } })), false),
            (json!({}), spec(json!({ "accessModes": ["ReadWriteMany"] })), false),
            (json!({}), spec(json!({ "accessModes": ["ReadWriteMany", "ReadWriteOnce"] })), true),
            (json!({}), spec(json!({ "volumeMode": "Block" })), false),
            (spec(json!({ "volumeMode": "Block" })), spec(json!({ "volumeMode": "Block" })), true),
            (json!({}), spec(json!({ "storageClassName": "d" })), false),
            (spec(json!({ "storageClassName": "" })), spec(json!({ "storageClassName": null })), true),
            (json!({}), spec(json!({ "volumeAttributesClassName": "gold" })), false),
            (spec(json!({ "volumeAttributesClassName": "gold" })), json!({}), false),
            (
                spec(json!({ "volumeAttributesClassName": "gold" })),
                spec(json!({ "volumeAttributesClassName": "gold" })),
                true,
            ),
            (spec(json!({ "selector": { "matchLabels": { "disk": "fast" } } })), json!({}), true),
            (spec(json!({ "selector": { "matchLabels": { "disk": "slow" } } })), json!({}), false),
            (json!({}), json!({ "status": { "phase": "Released" } }), false),
            (json!({}), json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z" } }), false),
            (json!({}), spec(json!({ "claimRef": { "namespace": "n", "name": "other" } })), false),
            (json!({}), spec(json!({ "claimRef": { "namespace": "n", "name": "k", "uid": "before" } })), false),
        ];
        for (requested, offered, expect) in cases {
            let volumes = [volume("v", &offered)];
            assert_eq!(taken(&claim(&requested), &volumes).is_some(), expect, "{requested} of {offered}");
        }
    }

    #[test]
    fn prefers_pre_bound_volume_over_best_fit() {
        let chosen = json!({
            "spec": { "claimRef": { "namespace": "n", "name": "k" }, "storageClassName": "d", "capacity": { "storage": "9Gi" } },
            "status": { "phase": "Pending" },
        });
        let larger = json!({ "spec": { "capacity": { "storage": "2Gi" } } });
        let both = json!({ "spec": { "accessModes": ["ReadWriteOnce", "ReadOnlyMany"] } });
        let plain = json!({});

        let of = |names: &[&str]| {
            let all = [("large", &larger), ("both", &both), ("small", &plain), ("chosen", &chosen)];
            let volumes: Vec<Named> = all
                .iter()
                .filter(|(name, _)| names.contains(name))
                .map(|(name, change)| volume(name, change))
                .collect();
            taken(&claim(&json!({})), &volumes).map(str::to_owned)
        };

        assert_eq!(of(&["large", "both", "small", "chosen"]).as_deref(), Some("chosen"));
        assert_eq!(of(&["large", "both", "small"]).as_deref(), Some("small"));
        assert_eq!(of(&["large", "both"]).as_deref(), Some("large"), "fewer access modes take precedence over size");

        let unreadable =
            claim(&json!({ "spec": { "selector": { "matchExpressions": [{ "key": "a", "operator": "Near" }] } } }));
        assert!(best(&unreadable, &[volume("v", &json!({}))]).is_err());
    }
}
