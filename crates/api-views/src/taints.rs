//! Matches tolerations against taints, for nodes and for devices.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/taint-and-toleration/>.
//!
//! The rule works on borrowed fields, so that the scheduler can apply it to every node without reading JSON.

use crate::{Taint, Toleration};

/// The fields of a taint that decide whether it is tolerated.
#[derive(Clone, Copy, Debug)]
pub struct TaintRef<'a> {
    /// The taint's key.
    pub key: &'a str,
    /// The taint's value, which may be empty.
    pub value: &'a str,
    /// The taint's effect, such as `NoSchedule`.
    pub effect: &'a str,
}

/// The fields of a toleration that decide which taints it matches.
#[derive(Clone, Copy, Debug)]
pub struct TolerationRef<'a> {
    /// The key to match, or empty for all keys.
    pub key: &'a str,
    /// `Exists` or `Equal`. Empty means `Equal`.
    pub operator: &'a str,
    /// The value that `Equal` compares with.
    pub value: &'a str,
    /// The effect to match, or empty for all effects.
    pub effect: &'a str,
}

impl TolerationRef<'_> {
    /// Returns whether the toleration matches a taint. `tolerationSeconds` plays no part in this.
    #[inline]
    #[must_use]
    pub fn tolerates(self, taint: TaintRef<'_>) -> bool {
        if !self.effect.is_empty() && self.effect != taint.effect {
            return false;
        }
        if !self.key.is_empty() && self.key != taint.key {
            return false;
        }

        match self.operator {
            "Exists" => true,
            "" | "Equal" => self.value == taint.value,
            // `Gt` and `Lt` are behind a feature gate that is off: the API rejects them, and they match nothing.
            _ => false,
        }
    }
}

impl<'a> From<&'a Taint> for TaintRef<'a> {
    fn from(taint: &'a Taint) -> Self {
        Self { key: taint.key(), value: taint.value(), effect: taint.effect() }
    }
}

impl Toleration {
    /// Returns whether the toleration matches a taint. See [`TolerationRef::tolerates`].
    #[must_use]
    pub fn tolerates(&self, taint: TaintRef<'_>) -> bool {
        let fields =
            TolerationRef { key: self.key(), operator: self.operator(), value: self.value(), effect: self.effect() };
        fields.tolerates(taint)
    }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn toleration_matches_by_key_value_and_effect() {
        let taint = Taint::from(json!({ "key": "k", "value": "5", "effect": "NoExecute" }));
        let cases = [
            (json!({ "operator": "Exists" }), true),
            (json!({ "operator": "Exists", "key": "k" }), true),
            (json!({ "operator": "Exists", "key": "other" }), false),
            (json!({ "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 0 }), true),
            (json!({ "operator": "Exists", "effect": "NoSchedule" }), false),
            (json!({ "operator": "Equal", "key": "k", "value": "5" }), true),
            (json!({ "operator": "Equal", "key": "k", "value": "6" }), false),
            (json!({ "key": "k", "value": "5" }), true),
            (json!({ "key": "k" }), false),
            (json!({ "operator": "Gt", "key": "k", "value": "4" }), false),
        ];

        for (toleration, expected) in cases {
            assert_eq!(Toleration::of(&toleration).tolerates(TaintRef::from(&taint)), expected, "{toleration}");
        }
    }
}
