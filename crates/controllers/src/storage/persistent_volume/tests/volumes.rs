//! Table-driven tests of volume reconciliation.

use super::*;

fn check_volume(world: &World, expect: &[&str]) {
    check(world, &Key::new("", "v"), expect);
}

#[test]
fn volume_phase_follows_claim() {
    let new = |change: Value| volume("1Gi", with(json!({ "status": { "phase": "Pending" } }), change));
    let phase = |world: &World| {
        let plan = world.plan(&CONTROLLER, &Key::new("", "v"));
        let [Action::Update { object, part: "status", .. }] = plan.actions.as_slice() else { panic!("{plan:?}") };
        text(object, "/status/phase").to_owned()
    };
    let world = |volume: Value| World::default().volume(volume);
    assert_eq!(phase(&world(new(json!({})))), "Available");
    assert_eq!(phase(&world(new(json!({ "spec": { "claimRef": reference(C, "") } })))), "Available");
    assert_eq!(phase(&world(taken("u-c", json!({})))), "Released");
    assert_eq!(phase(&world(taken("u-c", json!({ "status": { "phase": "Pending" } }))).claimed_as("v")), "Bound");
    check_volume(&world(taken("u-c", json!({}))).claimed_as("v"), &[]);
    check_volume(&world(taken("u-c", json!({}))).claimed_as("other"), &[UPDATE_VOLUME]);
    let made = json!({ "metadata": { "annotations": { PROVISIONED_BY: "a.b/c" } },
                       "spec": { "persistentVolumeReclaimPolicy": "Delete" } });
    assert_eq!(phase(&world(taken("u-c", made)).claimed_as("other")), "Released");
    let block = world(taken("u-c", json!({ "spec": { "volumeMode": "Block" } }))).claimed(claim("".into(), json!({})));
    check_volume(
        &block,
        &[
            "event VolumeMismatch: Cannot bind PersistentVolume to requested PersistentVolumeClaim \"c\" due to incompatible \
             volumeMode.",
            "event VolumeMismatch: Cannot bind PersistentVolume \"v\" to requested PersistentVolumeClaim due to incompatible \
             volumeMode.",
        ],
    );
    let gone = world(taken("u-c", json!({})));
    check_claim(&gone, &[VOLUME_STATUS]);
}

impl World {
    /// Adds a claim that is bound to the named volume.
    fn claimed_as(self, name: &str) -> Self {
        self.claimed(bound(name))
    }
}

#[test]
fn unbinding_preserves_user_prebinding() {
    let freed = |change: Value| {
        let world = World::default().volume(taken("u-c", change)).claimed_as("other");
        let plan = world.plan(&CONTROLLER, &Key::new("", "v"));
        let [Action::Update { object, part: "", .. }] = plan.actions.as_slice() else { panic!("{plan:?}") };
        object["spec"].get("claimRef").cloned()
    };
    assert_eq!(freed(json!({ "metadata": { "annotations": { pv::BOUND_BY_CONTROLLER: "yes" } } })), None);
    assert_eq!(freed(json!({})), Some(reference(C, "")));
}

fn released(policy: &str, change: Value) -> World {
    let own = json!({ "spec": { "persistentVolumeReclaimPolicy": policy }, "status": { "phase": "Released" } });
    World::default().volume(with(taken("u-c", own), change))
}

#[test]
fn applies_reclaim_policy() {
    let failed = |why: &str| [VOLUME_STATUS.to_owned(), format!("event {why}")];
    let check = |policy: &str, change: Value, why: &str| {
        let actual = released(policy, change).planned(&CONTROLLER, &Key::new("", "v"));
        assert_eq!(actual, if why.is_empty() { Vec::new() } else { failed(why).to_vec() });
    };
    check("Retain", json!({}), "");
    check("Recycle", json!({}), "VolumeFailedRecycle: No recycler plugin found for the volume!");
    check("Recycle", json!({ "status": { "phase": "Failed" } }), "");
    check("Shred", json!({}), "VolumeUnknownReclaimPolicy: Volume has unrecognized PersistentVolumeReclaimPolicy");
    let path = "VolumeFailedDelete: host_path deleter only supports /tmp/.+ but received provided /data";
    check("Delete", json!({}), path);
    let none =
        "VolumeFailedDelete: error getting deleter volume plugin for volume \"v\": no deletable volume plugin matched";
    check("Delete", json!({ "spec": { "hostPath": null, "local": { "path": "/d" } } }), none);
    check("Delete", json!({ "spec": { "hostPath": null, "csi": { "driver": "a.b" } } }), "");
    check("Delete", json!({ "metadata": { "annotations": { PROVISIONED_BY: "a.b/c" } } }), "");
}

/// Returns a patch that makes a volume a local volume on node `n1`.
fn ours(finalizers: &[&str], going: bool) -> Value {
    let here = json!({ "key": "kubernetes.io/hostname", "operator": "In", "values": ["n1"] });
    let affinity = json!({ "required": { "nodeSelectorTerms": [{ "matchExpressions": [here] }] } });
    let csi = json!({ "driver": LOCAL, "volumeHandle": "h" });
    json!({
        "metadata": { "finalizers": finalizers, "deletionTimestamp": going.then_some("2026-01-01T00:00:00Z") },
        "spec": { "hostPath": null, "csi": csi, "nodeAffinity": affinity },
    })
}

#[test]
fn removes_local_data_before_volume() {
    let delete = "delete persistentvolumes v ";
    let remove = "remove data n1 h";
    let check = |world: World, expect: &[&str]| check_volume(&world, expect);
    check(released("Delete", ours(&[REMOVE_DATA], false)), &[delete]);
    check(released("Delete", ours(&[], false)), &[remove, delete]);
    check(released("Delete", ours(&[REMOVE_DATA], true)), &[remove, UPDATE_VOLUME]);
    check(released("Delete", ours(&["x"], true)), &[]);
    check(released("Retain", ours(&[REMOVE_DATA], false)), &[]);
    check(released("Retain", ours(&[REMOVE_DATA], true)), &[UPDATE_VOLUME]);
    let failed = |phase: &str| {
        let volume = taken("u-c", json!({ "spec": { "persistentVolumeReclaimPolicy": "Delete" } }));
        let volume = with(with(volume, ours(&[REMOVE_DATA], true)), json!({ "status": { "phase": phase } }));
        World::default().volume(volume).failed("no answer")
    };
    check(failed("Released"), &[VOLUME_STATUS, "event VolumeFailedDelete: no answer"]);
    check(failed("Failed"), &[remove, UPDATE_VOLUME]);
    let nowhere = with(ours(&[REMOVE_DATA], true), json!({ "spec": { "nodeAffinity": null } }));
    let why = "event VolumeFailedDelete: nodeAffinity does not select a node by kubernetes.io/hostname";
    check(released("Delete", nowhere), &[VOLUME_STATUS, why]);
    let unbound = with(volume("1Gi", ours(&[REMOVE_DATA], true)), json!({}));
    check(World::default().volume(unbound), &[UPDATE_VOLUME]);
}

/// Returns a local volume with the Delete policy whose `claimRef` has the UID of an earlier claim.
fn exported(phase: &str) -> Value {
    let own = json!({ "spec": { "persistentVolumeReclaimPolicy": "Delete" }, "status": { "phase": phase } });
    with(taken("earlier", own), ours(&[REMOVE_DATA], false))
}

#[test]
fn binds_reapplied_local_volume_again() {
    let keys = [of_claim(), Key::new("", "v")];
    let mut volume_first = World::default().volume(exported("Pending"));
    assert_eq!(volume_first.settle(&keys), [UPDATE_VOLUME, VOLUME_STATUS]);
    let mut claim_first = World::default().claimed_as("v");
    claim_first.settle(&keys);
    let applied_twice = World::default().claimed_as("v").volume(exported("Bound"));

    for mut world in [volume_first.claimed_as("v"), claim_first.volume(exported("Pending")), applied_twice] {
        world.settle(&keys);
        assert_eq!(text(&world.object(&PERSISTENT_VOLUME, "", "v"), "/spec/claimRef/uid"), "u-c");
        assert_eq!(text(&world.object(&PERSISTENT_VOLUME_CLAIM, "n", C), "/status/phase"), "Bound");
    }
}

#[test]
fn releases_other_volumes_with_an_outdated_claim() {
    let other_driver = with(exported("Pending"), json!({ "spec": { "csi": { "driver": "a.b" } } }));
    let unused = with(exported("Pending"), json!({ "metadata": { "annotations": { (local::UNUSED): "true" } } }));

    for volume in [other_driver, unused, exported("Bound")] {
        check_volume(&World::default().volume(volume), &[VOLUME_STATUS]);
    }
}

#[test]
fn keeps_data_that_another_volume_names() {
    let beside = |other| released("Delete", ours(&[REMOVE_DATA], true)).with(&PERSISTENT_VOLUME, "", "w", other);
    let kept = "event VolumeDataKept: the data is kept, because volume w has the same volumeHandle";
    check_volume(&beside(exported("Bound")), &[UPDATE_VOLUME, kept]);

    let unrelated = with(exported("Bound"), json!({ "spec": { "csi": { "volumeHandle": "other" } } }));
    for other in [unrelated, exported("Released")] {
        check_volume(&beside(other), &["remove data n1 h", UPDATE_VOLUME]);
    }
}

#[test]
fn ephemeral_mark_follows_the_claim() {
    let mut volume = api_views::PersistentVolume::from(json!({}));

    for (name, kind, mark) in
        [("db-0-data", "Pod", Some("true")), ("data-db-0", "Pod", None), ("db-0-data", "Job", None)]
    {
        let owner = json!({ "kind": kind, "name": "db-0", "controller": true });
        let claim = json!({ "metadata": { "name": name, "ownerReferences": [owner] } });

        local::mark_bound(&mut volume, &claim.into());
        assert_eq!(meta::annotation(volume.as_value(), local::EPHEMERAL), mark, "{name} of a {kind}");
    }
}
