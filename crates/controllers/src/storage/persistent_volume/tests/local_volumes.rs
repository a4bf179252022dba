//! Tests of the built-in local provisioner.

use super::*;

#[test]
fn provisions_local_volume_on_node() {
    let selected = json!({ "metadata": { "annotations": { SELECTED_NODE: "n1" } } });
    let world = World::default().class(LOCAL_CLASS, class(LOCAL, LATER)).ready("n1").ready("n2");
    let mut world = world.claimed(claim(LOCAL_CLASS.into(), selected));
    let done = world.settle(&[of_claim(), Key::new("", "pvc-u-c")]);
    assert_eq!(done[..2], [UPDATE_CLAIM.to_owned(), "create persistentvolumes pvc-u-c".to_owned()]);
    let claim = world.object(&PERSISTENT_VOLUME_CLAIM, "n", C);
    assert_eq!((text(&claim, "/status/phase"), text(&claim, "/spec/volumeName")), ("Bound", "pvc-u-c"));
    let volume = world.object(&PERSISTENT_VOLUME, "", "pvc-u-c");
    assert_eq!(volume["spec"]["csi"], json!({ "driver": LOCAL, "volumeHandle": "pvc-u-c" }));
    assert_eq!(
        (local::node_of(api_views::PersistentVolume::of(&volume)), text(&volume, "/status/phase")),
        (Some("n1"), "Bound")
    );
    assert_eq!(text(&volume, "/spec/capacity/storage"), "1Gi");
    assert_eq!(meta::finalizers(&volume).collect::<Vec<_>>(), [pv::PROTECTION, REMOVE_DATA]);
    assert_eq!(meta::annotation(&volume, PROVISIONED_BY), Some(LOCAL));
    world = world.without(&PERSISTENT_VOLUME_CLAIM, "n", C);
    let done = world.settle(&[of_claim()]);
    assert_eq!(done, ["update persistentvolumes/status pvc-u-c", "delete persistentvolumes pvc-u-c "]);
}

/// Returns a claim that is annotated for the local provisioner, with an optional selected node.
fn annotated_claim(node: Option<&str>, change: Value) -> Value {
    let keys = ["volume.kubernetes.io/storage-provisioner", "volume.beta.kubernetes.io/storage-provisioner"];
    let annotations = json!({ keys[0]: LOCAL, keys[1]: LOCAL, SELECTED_NODE: node });
    claim("x".into(), with(json!({ "metadata": { "annotations": annotations } }), change))
}

#[test]
fn reports_unsupported_claims() {
    let why =
        |why: &str| format!("event ProvisioningFailed: failed to provision volume with StorageClass \"x\": {why}");
    let check = |change: Value, expect: &str| {
        let world = World::default().class("x", class(LOCAL, "Immediate")).ready("n1");
        assert_eq!(world.claimed(annotated_claim(None, change)).planned(&CONTROLLER, &of_claim()), [why(expect)]);
    };
    check(
        json!({ "spec": { "volumeMode": "Block" } }),
        "block volumes are not supported: volumeMode must be Filesystem",
    );
    check(json!({ "spec": { "selector": {} } }), "claim Selector is not supported");
    check(
        json!({ "spec": { "dataSource": {} } }),
        "dataSource is not supported unless it is a VolumeSnapshot in the claim's namespace",
    );
    let nowhere = World::default().class("x", class(LOCAL, "Immediate")).claimed(annotated_claim(None, json!({})));
    assert_eq!(nowhere.planned(&CONTROLLER, &of_claim()), [why("no eligible node is ready")]);
    assert!(nowhere.plan(&CONTROLLER, &of_claim()).wake_at.is_some());
}

#[test]
fn warns_that_a_shared_volume_is_on_one_node() {
    for (mode, is_warned) in [("ReadWriteMany", true), ("ReadOnlyMany", true), ("ReadWriteOnce", false)] {
        let claim = annotated_claim(None, json!({ "spec": { "accessModes": [mode] } }));
        let world = World::default().class("x", class(LOCAL, "Immediate")).ready("n1").claimed(claim);

        let actions = world.planned(&CONTROLLER, &of_claim());
        let warning = actions.iter().find(|action| action.starts_with("event VolumeOnOneNode"));
        assert_eq!(warning.is_some_and(|text| text.contains("run on node n1")), is_warned, "{actions:?}");
    }
}

#[test]
fn respects_allowed_topologies() {
    let allowed = json!([{ "matchLabelExpressions": [{ "key": "kubernetes.io/hostname", "values": ["n2"] }] }]);
    let world = |mode: &str, node: Option<&str>| {
        let class = with(class(LOCAL, mode), json!({ "allowedTopologies": allowed }));
        World::default().class("x", class).ready("n1").ready("n2").ready("n3").claimed(annotated_claim(node, json!({})))
    };
    let node = |world: &World| {
        let plan = world.plan(&CONTROLLER, &of_claim());
        let [Action::Then(first, _)] = plan.actions.as_slice() else { panic!("{plan:?}") };
        let Action::Create { object, .. } = &**first else { panic!("{first:?}") };
        local::node_of(api_views::PersistentVolume::of(object)).unwrap_or_default().to_owned()
    };
    assert_eq!(node(&world("Immediate", None)), "n2");
    assert_eq!(node(&world(LATER, Some("n2"))), "n2");
    for wrong in ["n1", "gone"] {
        let actions = world(LATER, Some(wrong)).planned(&CONTROLLER, &of_claim());
        assert_eq!(actions[0], UPDATE_CLAIM, "the claim must be rescheduled: {actions:?}");
    }
}

#[test]
fn marks_volume_initialized_after_pod_starts() {
    use api::kinds::pod::POD;
    use api::kinds::storage_class::LOCAL_INITIALIZED;

    let selected = json!({ "metadata": { "annotations": { SELECTED_NODE: "n1" } } });
    let state = |state: &str, at: &str| json!({ state: { "startedAt": format!("2026-01-{at}T00:00:00Z") } });
    for (node, phase, state, expect) in [
        ("n1", "Pending", json!({ "waiting": {} }), None),
        ("n1", "Running", state("running", "03"), Some("true")),
        ("n1", "Succeeded", state("terminated", "03"), Some("true")),
        // The pod used an earlier claim of this name.
        ("n1", "Succeeded", state("terminated", "01"), None),
        ("n2", "Running", state("running", "03"), None),
    ] {
        let world = World::default().class(LOCAL_CLASS, class(LOCAL, LATER)).ready("n1");
        let mut world = world.claimed(claim(LOCAL_CLASS.into(), selected.clone()));
        world.settle(&[of_claim(), Key::new("", "pvc-u-c")]);
        let created = json!({ "metadata": { "creationTimestamp": "2026-01-02T00:00:00Z" } });
        let volume = with(Value::clone(&world.object(&PERSISTENT_VOLUME, "", "pvc-u-c")), created);
        let pod = json!({
            "spec": { "nodeName": node, "volumes": [{ "name": "v", "persistentVolumeClaim": { "claimName": C } }] },
            "status": { "phase": phase, "containerStatuses": [{ "state": state }] },
        });
        let woken = World::keys(&CONTROLLER, &POD, "n", "p", None, Some(pod.clone()));
        let mut world = world.with(&PERSISTENT_VOLUME, "", "pvc-u-c", volume).with(&POD, "n", "p", pod);
        world.settle(&woken);
        let volume = world.object(&PERSISTENT_VOLUME, "", "pvc-u-c");
        assert_eq!(meta::annotation(&volume, LOCAL_INITIALIZED), expect, "{node} {phase} {state}");
    }
}
