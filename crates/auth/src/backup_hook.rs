//! The pod annotations that run a command around a backup, and the changes to them that need `pods/exec`.

use api::meta;
use api_json::Value;

/// The annotation with the command that runs before a backup.
pub const PRE: &str = "local.mesh.dev/pre-backup-hook";

/// The annotation with the command that runs after a backup.
pub const POST: &str = "local.mesh.dev/post-backup-hook";

/// The annotation that names the hooks' container. The default is the first one that mounts the volume.
pub const CONTAINER: &str = "local.mesh.dev/hook-container";

/// Returns the text of the hook [`PRE`] or [`POST`]. A blank annotation is not a hook.
#[must_use]
pub fn text<'a>(pod: &'a Value, annotation: &str) -> Option<&'a str> {
    meta::annotation(pod, annotation).filter(|text| !text.trim().is_empty())
}

/// Returns an annotation whose change makes a pod run a new command, or run a command in another container.
#[must_use]
pub fn change_needing_exec(old: &Value, new: &Value) -> Option<&'static str> {
    for hook in [PRE, POST] {
        let command = text(new, hook);
        if command.is_some() && command != text(old, hook) {
            return Some(hook);
        }
    }

    let container = meta::annotation(new, CONTAINER);
    if container == meta::annotation(old, CONTAINER) {
        return None;
    }

    // Removing the annotation moves the remaining hooks to the default container.
    let has_hook = text(new, PRE).is_some() || text(new, POST).is_some();
    (container.is_some() || has_hook).then_some(CONTAINER)
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn only_new_commands_and_containers_need_exec() {
        let cases = [
            (json!({}), json!({ PRE: "a" }), Some(PRE)),
            (json!({ PRE: " " }), json!({ PRE: "a" }), Some(PRE)),
            (json!({ POST: "a" }), json!({ POST: "b" }), Some(POST)),
            (json!({ PRE: "a" }), json!({ POST: "a" }), Some(POST)),
            (json!({}), json!({ CONTAINER: "c" }), Some(CONTAINER)),
            (json!({ PRE: "a", CONTAINER: "c" }), json!({ PRE: "a", CONTAINER: "d" }), Some(CONTAINER)),
            (json!({ PRE: "a", CONTAINER: "c" }), json!({ PRE: "a" }), Some(CONTAINER)),
            (json!({ PRE: "a", CONTAINER: "c" }), json!({ PRE: "a", CONTAINER: "c", "other": "x" }), None),
            (json!({ PRE: "a", CONTAINER: "c" }), json!({}), None),
            (json!({ PRE: "a", POST: "b" }), json!({ PRE: "", POST: "b" }), None),
        ];

        let pod = |annotations: &Value| json!({ "metadata": { "annotations": annotations } });
        for (old, new, expected) in cases {
            assert_eq!(change_needing_exec(&pod(&old), &pod(&new)), expected, "{old} to {new}");
        }
    }
}
