//! Default tolerations for nodes that are not ready or unreachable. Spec:
//! <https://kubernetes.io/docs/concepts/scheduling-eviction/taint-and-toleration/#taint-based-evictions>.

use api_json::{Value, json};

use super::super::read::{child, items, text};

/// Upstream's default for both taints, in seconds.
pub const DEFAULT_SECONDS: u32 = 300;

const NOT_READY: &str = "node.kubernetes.io/not-ready";

const UNREACHABLE: &str = "node.kubernetes.io/unreachable";

/// Adds the default tolerations that a new pod lacks.
pub fn fill(pod: &mut Value, unreachable_seconds: u32) {
    add(pod, NOT_READY, DEFAULT_SECONDS.into());
    add(pod, UNREACHABLE, unreachable_seconds.into());
}

/// Restores the default tolerations that an update leaves out, as applying the original manifest again does. The pod
/// keeps the durations that it was created with.
pub(super) fn carry_over(new: &mut Value, old: &Value) {
    for key in [NOT_READY, UNREACHABLE] {
        let stored = items(old, "/spec/tolerations").iter().find(|toleration| covers(toleration, key));
        let seconds = stored.and_then(|toleration| toleration["tolerationSeconds"].as_i64());
        add(new, key, seconds.unwrap_or(DEFAULT_SECONDS.into()));
    }
}

fn covers(toleration: &Value, key: &str) -> bool {
    let known = text(toleration, "/key");
    let effect = text(toleration, "/effect");
    (known.is_empty() || known == key) && (effect.is_empty() || effect == "NoExecute")
}

/// Makes a pod tolerate the `NoExecute` taint `key` for `seconds`, unless one of its tolerations covers that taint.
fn add(pod: &mut Value, key: &str, seconds: i64) {
    if items(pod, "/spec/tolerations").iter().any(|toleration| covers(toleration, key)) {
        return;
    }

    let Some(spec) = child(pod, "spec") else { return };
    if let Some(list) = spec.entry("tolerations").or_insert_with(|| json!([])).as_array_mut() {
        list.push(json!({ "effect": "NoExecute", "key": key, "operator": "Exists", "tolerationSeconds": seconds }));
    }
}
