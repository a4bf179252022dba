//! Tests of background, foreground and orphan deletion.

use api::kinds::config_map::CONFIG_MAP;
use api::kinds::node::NODE;
use api::kinds::secret::SECRET;

use super::*;
use crate::world::{World, dying};

/// An owner reference to a ConfigMap.
fn to(name: &str, block: bool) -> Value {
    reference("v1", "ConfigMap", name, &format!("u-{name}"), block)
}

fn reference(version: &str, kind: &str, name: &str, uid: &str, block: bool) -> Value {
    json!({ "apiVersion": version, "kind": kind, "name": name, "uid": uid, "blockOwnerDeletion": block })
}

fn owned(references: &[Value]) -> Value {
    json!({ "metadata": { "ownerReferences": references } })
}

fn own_key(name: &str) -> Key {
    Key::new("n", format!("core/secrets/{name}"))
}

fn owner_key(name: &str) -> Key {
    Key::new("n", format!("core/configmaps/{name}"))
}

fn check(world: &World, key: &Key, expect: &[&str]) {
    assert_eq!(world.planned(&CONTROLLER, key), expect, "{key:?}");
}

fn secret(references: &[Value]) -> World {
    World::default().with(&SECRET, "n", "s", owned(references))
}

#[test]
fn deletes_object_without_owners() {
    let lone = secret(&[to("a", false), to("b", false)]);
    check(&lone, &own_key("s"), &["delete secrets n/s Background"]);
    check(&lone, &Key::new("", "uid/u-a"), &["delete secrets n/s Background"]);
    check(&lone, &Key::new("", "uid/u-other"), &[]);
    check(&World::default().with(&SECRET, "n", "s", json!({})), &own_key("s"), &[]);
}

#[test]
fn matches_owners_by_uid() {
    let again = secret(&[reference("v1", "ConfigMap", "a", "u-former", false)]).with(&CONFIG_MAP, "n", "a", json!({}));
    check(&again, &own_key("s"), &["delete secrets n/s Background"]);
    let elsewhere = secret(&[to("a", false)]).with(&CONFIG_MAP, "other", "a", json!({}));
    check(&elsewhere, &own_key("s"), &["delete secrets n/s Background"]);
}

#[test]
fn one_owner_keeps_object_and_stale_references_are_removed() {
    let world = secret(&[to("a", false), to("b", false)]).with(&CONFIG_MAP, "n", "a", json!({}));
    let remaining = format!("patch secrets n/s {{\"metadata\":{{\"ownerReferences\":[{}]}}}}", to("a", false));
    check(&world, &own_key("s"), &[&remaining]);
    check(&secret(&[to("a", false)]).with(&CONFIG_MAP, "n", "a", json!({})), &own_key("s"), &[]);
}

#[test]
fn unknown_owner_kind_is_not_treated_as_deleted() {
    check(&secret(&[reference("example.com/v1", "Thing", "t", "u", false)]), &own_key("s"), &[]);
    check(&secret(&[to("a", false), reference("example.com/v1", "Thing", "t", "u", false)]), &own_key("s"), &[]);
}

#[test]
fn rejects_namespaced_owner_of_cluster_scoped_object() {
    let world = World::default().with(&NODE, "", "w", owned(&[to("a", false)]));
    let event = "event OwnerRefInvalidNamespace: ownerRef [v1/ConfigMap, namespace: , name: a, uid: u-a] does not \
                 exist in namespace \"\"";
    check(&world, &Key::new("", "core/nodes/w"), &[event]);
}

#[test]
fn foreground_owner_waits_for_blocking_dependents() {
    let owner = || World::default().with(&CONFIG_MAP, "n", "a", dying(&[FOREGROUND, "example.com/f"]));
    let freed = "patch configmaps n/a {\"metadata\":{\"finalizers\":[\"example.com/f\"]}}";
    check(&owner(), &owner_key("a"), &[freed]);
    let deleted = "delete secrets n/s Background";
    check(&owner().with(&SECRET, "n", "s", owned(&[to("a", false)])), &owner_key("a"), &[freed, deleted]);
    let blocked = || owner().with(&SECRET, "n", "s", owned(&[to("a", true)]));
    check(&blocked(), &owner_key("a"), &["delete secrets n/s Background"]);
    let below = reference("v1", "Secret", "s", "u-s", true);
    let deeper = blocked().with(&SECRET, "n", "t", owned(&[below]));
    check(&deeper, &owner_key("a"), &["delete secrets n/s Foreground"]);
}

#[test]
fn foreground_deletes_other_dependents_while_one_blocks() {
    let mut stuck = dying(&["example.com/f"]);
    stuck["metadata"]["ownerReferences"] = json!([to("a", true)]);
    let world =
        secret(&[to("a", false)]).with(&SECRET, "n", "t", stuck).with(&CONFIG_MAP, "n", "a", dying(&[FOREGROUND]));

    check(&world, &owner_key("a"), &["delete secrets n/s Background"]);
}

/// Returns a ConfigMap in foreground deletion that has an owner itself.
fn link(owner: &str, block: bool) -> Value {
    let mut link = dying(&[FOREGROUND]);
    link["metadata"]["ownerReferences"] = json!([to(owner, block)]);
    link
}

#[test]
fn breaks_ownership_cycle() {
    let circle = |closing: bool| {
        let world = World::default().with(&CONFIG_MAP, "n", "a", link("c", closing));
        world.with(&CONFIG_MAP, "n", "b", link("a", true)).with(&CONFIG_MAP, "n", "c", link("b", true))
    };
    let open = format!("patch configmaps n/a {{\"metadata\":{{\"ownerReferences\":[{}]}}}}", to("c", false));
    check(&circle(true), &owner_key("c"), &[&open]);
    let free = "patch configmaps n/c {\"metadata\":{\"finalizers\":null}}";
    check(&circle(false), &owner_key("c"), &[free]);
    check(&circle(false), &owner_key("a"), &[]);
    let own = World::default().with(&CONFIG_MAP, "n", "a", link("a", true));
    let open = format!("patch configmaps n/a {{\"metadata\":{{\"ownerReferences\":[{}]}}}}", to("a", false));
    check(&own, &owner_key("a"), &[&open]);
    let chain =
        World::default().with(&CONFIG_MAP, "n", "a", dying(&[FOREGROUND])).with(&CONFIG_MAP, "n", "b", link("a", true));
    check(
        &chain.with(&SECRET, "n", "s", owned(&[reference("v1", "ConfigMap", "b", "u-b", true)])),
        &owner_key("a"),
        &[],
    );
}

#[test]
fn orphans_dependents_before_deleting_owner() {
    let owner = || World::default().with(&CONFIG_MAP, "n", "a", dying(&[ORPHAN]));
    check(&owner(), &owner_key("a"), &["patch configmaps n/a {\"metadata\":{\"finalizers\":null}}"]);
    let held = owner().with(&SECRET, "n", "s", owned(&[to("a", true)]));
    check(&held, &owner_key("a"), &["patch secrets n/s {\"metadata\":{\"ownerReferences\":null}}"]);
}

#[test]
fn ignores_terminating_objects() {
    let mut going = dying(&["example.com/f"]);
    going["metadata"]["ownerReferences"] = json!([to("a", true)]);
    let world = World::default().with(&SECRET, "n", "s", going).with(&CONFIG_MAP, "n", "a", dying(&[FOREGROUND]));
    check(&world, &own_key("s"), &[]);
    check(&world, &owner_key("a"), &[]);
}

#[test]
fn change_enqueues_object_and_waiting_owners() {
    let keys = |old: Option<Value>, new: Option<Value>| World::keys(&CONTROLLER, &SECRET, "n", "s", old, new);
    let one = || owned(&[to("a", true)]);
    assert_eq!(keys(None, Some(json!({}))), []);
    assert_eq!(keys(None, Some(one())), [own_key("s")]);
    assert_eq!(keys(Some(one()), Some(one())), [], "only the deletion of its owners enqueues it");
    assert_eq!(keys(Some(one()), Some(owned(&[to("b", true)]))), [owner_key("a"), own_key("s")]);
    assert_eq!(keys(Some(one()), Some(json!({}))), [owner_key("a")]);
    assert_eq!(keys(Some(one()), None), [Key::new("", "uid/u-s"), owner_key("a")]);
    assert_eq!(keys(None, Some(dying(&[ORPHAN]))), [own_key("s")]);
}

#[test]
fn many_dependents_take_several_runs() {
    let many = (0..MAX_DEPENDENTS + 1)
        .fold(World::default(), |world, at| world.with(&SECRET, "n", &format!("s{at}"), owned(&[to("a", false)])));
    let plan = many.plan(&CONTROLLER, &Key::new("", "uid/u-a"));
    assert_eq!((plan.actions.len(), plan.wake_at), (MAX_DEPENDENTS, Some(Timestamp::UNIX_EPOCH)));
}

#[test]
fn dependents_are_collected_after_the_kind_of_their_deleted_owner_is_gone() {
    let thing = |uid: &str| reference("example.com/v1", "Thing", uid, uid, false);
    let deleted = Key::new("", "uid/one");
    check(&secret(&[thing("one")]), &deleted, &["delete secrets n/s Background"]);
    let only = |remaining: Value| format!("patch secrets n/s {}", owned(&[remaining]));
    check(&secret(&[thing("one"), thing("two")]), &deleted, &[&only(thing("two"))]);
    let shared = secret(&[thing("one"), to("a", false)]).with(&CONFIG_MAP, "n", "a", json!({}));
    check(&shared, &deleted, &[&only(to("a", false))]);
}
