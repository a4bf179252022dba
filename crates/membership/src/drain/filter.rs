//! Decides which pods a drain evicts, by the rules of `kubectl drain`.

pub use admin_protocol::members::DrainOptions as Options;
use api::kinds::pod::{MIRROR, is_terminal};
use api::meta;
use api_views::Pod;

/// What a drain does with a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Evict it.
    Evict,
    /// Skip it, because it is tied to this node.
    Skip(&'static str),
    /// Fail, because something would be lost.
    Reject(Reason),
}

/// What an eviction would lose, and the flag that allows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Reason {
    /// See [`Options::force`].
    #[error("no controller would recreate these pods (use --force to evict them anyway)")]
    Unreplicated,
    /// See [`Options::delete_emptydir_data`].
    #[error("these pods have data in emptyDir volumes (use --delete-emptydir-data to discard it)")]
    LocalData,
}

/// Classifies one pod of the node.
pub(super) fn classify(pod: &Pod, options: Options) -> Verdict {
    if meta::annotation(pod.as_value(), MIRROR).is_some() {
        return Verdict::Skip("it is a static pod");
    }
    if is_terminal(pod.as_value()) || meta::is_being_deleted(pod.as_value()) {
        return Verdict::Evict;
    }

    let controller = pod.metadata().owner_references().iter().find(|owner| owner.controller());
    if controller.is_some_and(|owner| owner.kind() == "DaemonSet") {
        return Verdict::Skip("it is managed by a DaemonSet");
    }

    if has_empty_dir(pod) && !options.delete_emptydir_data {
        return Verdict::Reject(Reason::LocalData);
    }
    if controller.is_none() && !options.force {
        return Verdict::Reject(Reason::Unreplicated);
    }
    Verdict::Evict
}

fn has_empty_dir(pod: &Pod) -> bool {
    pod.spec().volumes().iter().any(|volume| !volume.empty_dir().is_null())
}

#[cfg(test)]
mod tests {
    use api_json::{Value, json};

    use super::*;

    fn check(change: Value, options: Options, expect: Verdict) {
        let mut pod = json!({
            "metadata": { "name": "p", "namespace": "n", "ownerReferences": [{ "kind": "ReplicaSet", "controller": true }] },
            "spec": {}, "status": { "phase": "Running" },
        });
        api::patch::merge(&mut pod, change.to_string().as_bytes()).unwrap();
        assert_eq!(classify(Pod::of(&pod), options), expect, "{change}");
    }

    #[test]
    fn evicts_unless_loss_is_not_allowed() {
        let none = Options::default();
        let force = Options { force: true, ..Options::default() };
        let emptydir = Options { delete_emptydir_data: true, ..none };
        let bare = json!({ "metadata": { "ownerReferences": null } });
        let owned = json!({ "metadata": { "ownerReferences": [{ "kind": "ReplicaSet" }] } });
        let data = json!({ "spec": { "volumes": [{ "name": "v", "emptyDir": {} }] } });
        check(json!({}), none, Verdict::Evict);
        check(bare.clone(), none, Verdict::Reject(Reason::Unreplicated));
        check(owned, none, Verdict::Reject(Reason::Unreplicated));
        check(bare, force, Verdict::Evict);
        check(data.clone(), force, Verdict::Reject(Reason::LocalData));
        check(data, emptydir, Verdict::Evict);
    }

    #[test]
    fn evicts_terminal_and_terminating_pods() {
        for change in [
            json!({ "status": { "phase": "Succeeded" } }),
            json!({ "status": { "phase": "Failed" } }),
            json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z" } }),
        ] {
            let mut bare = change.clone();
            bare["metadata"]["ownerReferences"] = Value::Null;
            check(bare, Options::default(), Verdict::Evict);
        }
    }

    #[test]
    fn skips_daemon_set_and_static_pods() {
        let daemon = json!({ "metadata": { "ownerReferences": [{ "kind": "DaemonSet", "controller": true }] } });
        let mirror = json!({ "metadata": { "annotations": { MIRROR: "hash" } } });
        for change in [daemon, mirror] {
            let mut pod = json!({ "metadata": { "name": "p" }, "spec": { "volumes": [{ "emptyDir": {} }] } });
            api::patch::merge(&mut pod, change.to_string().as_bytes()).unwrap();
            assert!(matches!(classify(Pod::of(&pod), Options::default()), Verdict::Skip(_)), "{change}");
        }
    }
}
