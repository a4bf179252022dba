//! Finds the pods that belong to workloads or use claims.

use std::collections::BTreeSet;

use api::meta;
use api_json::Value;

use crate::cluster::items;
use crate::pods::containers;

/// The UIDs of some workloads, and of the ReplicaSets and Jobs through which they own pods.
pub(crate) struct Owners<'a>(BTreeSet<&'a str>);

impl<'a> Owners<'a> {
    pub(crate) fn new(
        workloads: impl Iterator<Item = &'a str>,
        intermediates: impl Iterator<Item = &'a Value>,
    ) -> Self {
        let mut owners = Self(workloads.collect());
        for intermediate in intermediates {
            if owners.control(intermediate) {
                owners.0.insert(meta::uid(intermediate));
            }
        }

        owners
    }

    pub(crate) fn control(&self, object: &Value) -> bool {
        let controller = meta::controller_of(object).and_then(|owner| owner["uid"].as_str());
        controller.is_some_and(|uid| self.0.contains(uid))
    }
}

/// Returns the names of a pod's claims.
pub(crate) fn claims(pod: &Value) -> impl Iterator<Item = &str> {
    items(&pod["spec"]["volumes"]).iter().filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str())
}

pub(crate) fn may_write(pod: &Value, claim: &str) -> bool {
    items(&pod["spec"]["volumes"]).iter().any(|volume| {
        let source = &volume["persistentVolumeClaim"];
        let mut mounts = containers(pod).flat_map(|container| items(&container["volumeMounts"]));
        let is_writable = |mount: &Value| mount["name"] == volume["name"] && mount["readOnly"] != true;

        source["claimName"] == claim && source["readOnly"] != true && mounts.any(is_writable)
    })
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn follows_a_replica_set_to_its_deployment() {
        let owned = |uid: &str, owner: &str| {
            let reference = json!({ "uid": owner, "controller": true });
            json!({ "metadata": { "uid": uid, "ownerReferences": [reference] } })
        };
        let sets = [owned("web-1", "web"), owned("skipped-1", "skipped")];
        let owners = Owners::new(["web", "db"].into_iter(), sets.iter());

        assert_eq!(["web-1", "db", "skipped-1"].map(|owner| owners.control(&owned("pod", owner))), [true, true, false]);
    }

    #[test]
    fn a_read_only_claim_or_mount_is_not_written() {
        let cases = [
            ("data", false, false, true),
            ("data", true, false, false),
            ("data", false, true, false),
            ("logs", false, false, false),
        ];
        for (claim, is_claim_read_only, is_mount_read_only, expected) in cases {
            let source = json!({ "claimName": claim, "readOnly": is_claim_read_only });
            let pod = json!({ "spec": {
                "volumes": [{ "name": "v", "persistentVolumeClaim": source }],
                "initContainers": [{ "volumeMounts": [{ "name": "v", "readOnly": is_mount_read_only }] }],
            } });
            assert_eq!(may_write(&pod, "data"), expected);
        }
    }
}
