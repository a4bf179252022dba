//! Table-driven tests of attaching and detaching, by pod placement and node status.

use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;

use super::*;
use crate::world::World;

fn driver(attaches: bool) -> Value {
    json!({ "spec": { "attachRequired": attaches } })
}

fn volume(modes: &[&str]) -> Value {
    let claim = json!({ "namespace": "n", "name": "c", "uid": "u-c" });
    json!({ "spec": { "csi": { "driver": "d", "volumeHandle": "h" }, "claimRef": claim, "accessModes": modes } })
}

fn pod(node: &str, phase: &str) -> Value {
    let volumes = json!([{ "name": "v", "persistentVolumeClaim": { "claimName": "c" } }]);
    json!({ "spec": { "nodeName": node, "volumes": volumes }, "status": { "phase": phase } })
}

fn attachment(node: &str, attached: bool) -> Value {
    let spec = json!({ "attacher": "d", "nodeName": node, "source": { "persistentVolumeName": "v" } });
    json!({ "spec": spec, "status": { "attached": attached } })
}

const UNIQUE: &str = "kubernetes.io/csi/d^h";

fn node(ready: bool, attached: bool, in_use: bool) -> Value {
    let ready = if ready { "True" } else { "Unknown" };
    let attached = if attached { json!([{ "name": UNIQUE, "devicePath": "" }]) } else { json!([]) };
    let in_use = if in_use { json!([UNIQUE]) } else { json!([]) };
    json!({ "status": {
        "conditions": [{ "type": "Ready", "status": ready }], "volumesAttached": attached, "volumesInUse": in_use,
    } })
}

fn world(modes: &[&str]) -> World {
    World::default().with(&CSI_DRIVER, "", "d", driver(true)).with(&PERSISTENT_VOLUME, "", "v", volume(modes)).with(
        &PERSISTENT_VOLUME_CLAIM,
        "n",
        "c",
        json!({ "spec": { "volumeName": "v" } }),
    )
}

fn planned(world: &World) -> Vec<String> {
    world.planned(&CONTROLLER, &Key::new("", "v"))
}

#[test]
fn attaches_volume_to_pods_node() {
    let name = attachment_name("h", "d", "n1");
    let create = format!("create volumeattachments {name}");
    let check = |world: World, expect: &[&str]| assert_eq!(planned(&world), expect);
    let once = || world(&["ReadWriteOnce"]);
    check(once().with(&POD, "n", "p", pod("n1", "Pending")), &[&create]);
    check(once().with(&POD, "n", "p", pod("", "Pending")), &[]);
    check(once().with(&POD, "n", "p", pod("n1", "Succeeded")), &[]);
    check(once().with(&POD, "n", "p", pod("n1", "Pending")).with(&CSI_DRIVER, "", "d", driver(false)), &[]);
    let there = || {
        once().with(&VOLUME_ATTACHMENT, "", &attachment_name("h", "d", "n1"), attachment("n1", true)).with(
            &NODE,
            "",
            "n1",
            node(true, true, true),
        )
    };
    check(there().with(&POD, "n", "p", pod("n1", "Running")), &[]);
    let both =
        |world: World| world.with(&POD, "n", "p", pod("n1", "Running")).with(&POD, "n", "q", pod("n2", "Pending"));
    let planned = planned(&both(there()));
    assert!(
        planned.len() == 1
            && planned[0].contains("Multi-Attach error for volume \"v\" Volume is already used by pod(s) p"),
        "{planned:?}"
    );
    let second = format!("create volumeattachments {}", attachment_name("h", "d", "n2"));
    let many = world(&["ReadWriteMany"]).with(
        &VOLUME_ATTACHMENT,
        "",
        &attachment_name("h", "d", "n1"),
        attachment("n1", true),
    );
    check(both(many), &[&second]);
}

#[test]
fn detaches_volume_after_unmount() {
    let check = |node: Value, at: i64, since: Option<&str>, expect: &[&str]| {
        let mut one = attachment("n1", true);
        if let Some(since) = since {
            one["metadata"] = json!({ "annotations": { DETACH_SINCE: since } });
        }
        let world = world(&["ReadWriteOnce"])
            .with(&VOLUME_ATTACHMENT, "", &attachment_name("h", "d", "n1"), one)
            .with(&NODE, "", "n1", node)
            .at(at);
        let planned = planned(&world);
        let is_so = planned.len() == expect.len()
            && planned.iter().zip(expect).all(|(planned, start)| planned.starts_with(start));
        assert!(is_so, "{planned:?} is not {expect:?}");
    };
    let gone = ["delete volumeattachments csi-"];
    check(node(true, true, false), 0, None, &[]);
    check(node(true, false, true), 0, None, &[]);
    check(node(true, false, false), 0, None, &gone);
    check(node(false, false, true), 0, None, &["patch volumeattachments csi-"]);
    check(node(false, false, true), 359, Some("1970-01-01T00:00:00Z"), &[]);
    check(node(false, false, true), 360, Some("1970-01-01T00:00:00Z"), &gone);
    let mut off = node(false, false, true);
    off["spec"] = json!({ "taints": [{ "key": OUT_OF_SERVICE, "effect": "NoExecute" }] });
    check(off, 0, None, &gone);
}

#[test]
fn updates_volumes_attached() {
    let check = |attached: bool, phase: &str, before: bool, expect: usize| {
        let world = world(&["ReadWriteOnce"])
            .with(&VOLUME_ATTACHMENT, "", &attachment_name("h", "d", "n1"), attachment("n1", attached))
            .with(&POD, "n", "p", pod("n1", phase))
            .with(&NODE, "", "n1", node(true, before, true));
        let planned = world.planned(&CONTROLLER, &Key::new(OF_NODE, "n1"));
        assert_eq!(planned.len(), expect, "{planned:?}");
    };
    check(false, "Pending", false, 0);
    check(true, "Pending", false, 2);
    check(true, "Running", true, 0);
    check(true, "Succeeded", true, 1);
}

#[test]
fn pod_deletion_enqueues_unreachable_node() {
    let world = world(&["ReadWriteOnce"]);
    let keys = |old: Option<Value>, new: Option<Value>| world.enqueued(&CONTROLLER, &POD, "n", "p", old, new);
    let both = [Key::new("", "v"), Key::new(OF_NODE, "n1")];
    assert_eq!(keys(Some(pod("n1", "Running")), None), both);
    assert_eq!(keys(Some(pod("n1", "Running")), Some(pod("n1", "Failed"))), both);
    assert_eq!(keys(Some(pod("n1", "Pending")), Some(pod("n1", "Running"))), []);
}

#[test]
fn driver_that_stops_requiring_attachments_enqueues_its_volumes() {
    let world = world(&["ReadWriteOnce"]);
    let keys = |name: &str, new: bool| world.enqueued(&CONTROLLER, &CSI_DRIVER, "", name, None, Some(driver(new)));
    assert_eq!(keys("d", false), [Key::new("", "v")]);
    assert_eq!((keys("d", true), keys("other", false)), (vec![], vec![]));
}

#[test]
fn ignores_foreign_attachments() {
    let foreign = |world: World| world.with(&VOLUME_ATTACHMENT, "", "va-1", attachment("n1", true));
    assert!(planned(&foreign(World::default())).is_empty());
    assert!(planned(&foreign(world(&["ReadWriteOnce"]))).is_empty());
    let elsewhere = planned(&foreign(world(&["ReadWriteOnce"])).with(&POD, "n", "p", pod("n2", "Pending")));
    assert!(elsewhere.len() == 1 && elsewhere[0].contains("Multi-Attach error"), "{elsewhere:?}");
}
