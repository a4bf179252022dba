//! Marks ServiceCIDRs as ready, and protects them from deletion while Services use their addresses.
//! Spec: <https://kubernetes.io/docs/tasks/network/extend-service-ip-ranges/>.
//!
//! Unlike upstream, no grace period is needed before the finalizer is removed. Every allocation has the precondition
//! that its range is not being deleted.

use std::net::IpAddr;

use api::kinds::ip_address::IP_ADDRESS;
use api::kinds::service_cidr::{PROTECTION, READY, SERVICE_CIDR, ranges};
use api::{condition, meta};
use api_json::{Value, json};
use ipnet::IpNet;
use jiff::Timestamp;

use crate::service::ip_address::OF_SERVICES;
use crate::view::Object;
use crate::{Action, Change, Controller, Key, Kinds, Plan, View, Watch};

/// The ServiceCIDR controller.
pub const CONTROLLER: Controller = Controller {
    name: "service-cidr",
    account: "service-cidrs-controller",
    watches: &[
        Watch { kinds: Kinds::One(&SERVICE_CIDR), keys: of_range },
        Watch { kinds: Kinds::One(&IP_ADDRESS), keys: of_address },
    ],
    on_cluster_change: crate::change::ignore_cluster,
    reconcile,
};

/// The key for all terminating ranges. When an address is deleted, it is not known which of them it blocked.
const TERMINATING: &str = "";

/// Also enqueues the terminating ranges, because a new range may cover the addresses that block them.
fn of_range(change: &dyn Change, keys: &mut Vec<Key>) {
    keys.extend([change.name(), TERMINATING].map(|name| Key::new("", name)));
}

fn of_address(change: &dyn Change, keys: &mut Vec<Key>) {
    if change.removed() {
        keys.push(Key::new("", TERMINATING));
    }
}

fn reconcile(view: &dyn View, key: &Key, now: Timestamp) -> Plan {
    let all_ranges: Vec<Object> = view.list(&SERVICE_CIDR, "").collect();
    let is_selected = |range: &&Object| match key.name.as_str() {
        TERMINATING => meta::is_being_deleted(range),
        name => meta::name(range) == name,
    };

    let actions =
        all_ranges.iter().filter(is_selected).filter_map(|range| decide(view, &all_ranges, range, now)).collect();
    Plan { actions, wake_at: None }
}

/// Returns the next step. Its write triggers the following one.
fn decide(view: &dyn View, all_ranges: &[Object], range: &Value, now: Timestamp) -> Option<Action> {
    let is_protected = meta::finalizers(range).any(|finalizer| finalizer == PROTECTION);
    if !meta::is_being_deleted(range) {
        if !is_protected {
            return Some(set_protected(range, true));
        }
        return set_ready(range, "True", "", "Kubernetes Service CIDR is ready", now);
    }

    if !is_protected {
        return None;
    }
    if is_used(view, all_ranges, range) {
        let message =
            "There are still IPAddresses referencing the ServiceCIDR, please remove them or create a new ServiceCIDR";
        return set_ready(range, "False", "Terminating", message, now);
    }
    Some(set_protected(range, false))
}

/// Returns whether a Service has an address that only this range covers.
fn is_used(view: &dyn View, all_ranges: &[Object], range: &Value) -> bool {
    let nets = |range: &Value| ranges(range).into_iter().filter_map(|text| text.parse().ok()).collect::<Vec<IpNet>>();
    let others =
        all_ranges.iter().filter(|other| meta::name(other) != meta::name(range) && !meta::is_being_deleted(other));
    let remaining: Vec<IpNet> = others.flat_map(|other| nets(other)).collect();
    let leaving = nets(range);

    let covers = |nets: &[IpNet], ip: &IpAddr| nets.iter().any(|net| net.contains(ip));
    let allocated = view.labelled(&IP_ADDRESS, "", &[OF_SERVICES]);
    let mut ips = allocated.iter().filter_map(|address| meta::name(address).parse().ok());
    ips.any(|ip| covers(&leaving, &ip) && !covers(&remaining, &ip))
}

fn set_protected(range: &Value, protected: bool) -> Action {
    let others = meta::finalizers(range).filter(|finalizer| *finalizer != PROTECTION);
    let finalizers: Vec<Value> = others.chain(protected.then_some(PROTECTION)).map(Value::from).collect();

    let mut object = range.clone();
    meta::set(&mut object, "finalizers", (!finalizers.is_empty()).then(|| finalizers.into()));
    Action::Update { kind: SERVICE_CIDR.clone(), part: "", object }
}

fn set_ready(range: &Value, status: &str, reason: &str, message: &str, now: Timestamp) -> Option<Action> {
    if condition::of(range, READY).is_some_and(|existing| existing["status"] == status) {
        return None;
    }

    let mut object = range.clone();
    let ready = json!({ "type": READY, "status": status, "reason": reason, "message": message });
    condition::set(&mut object["status"], ready, now);
    Some(Action::Update { kind: SERVICE_CIDR.clone(), part: "status", object })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::{World, dying};

    fn range(cidrs: &[&str], mut object: Value) -> Value {
        object["spec"] = json!({ "cidrs": cidrs });
        object
    }

    fn address() -> Value {
        json!({ "metadata": { "labels": { OF_SERVICES.0: OF_SERVICES.1 } } })
    }

    #[test]
    fn adds_finalizer_then_marks_ready() {
        let mut object = range(&["10.44.0.0/16"], json!({ "metadata": {} }));
        let key = Key::new("", "more");
        for (step, expect) in
            [("", "update servicecidrs more"), ("finalizers", "update servicecidrs/status more"), ("status", "")]
        {
            match step {
                "finalizers" => object["metadata"]["finalizers"] = json!([PROTECTION]),
                "status" => object["status"] = json!({ "conditions": [{ "type": READY, "status": "True" }] }),
                _ => {}
            }
            let world = World::default().with(&SERVICE_CIDR, "", "more", object.clone());
            let actual = world.planned(&CONTROLLER, &key);
            assert_eq!(actual.first().map(String::as_str).unwrap_or_default(), expect, "{step}");
        }
    }

    #[test]
    fn finalizes_range_once_unused() {
        let check = |taken: &str, other: Option<Value>, stays: bool| {
            let going = range(&["10.44.0.0/16", "fd44::/112"], dying(&[PROTECTION]));
            let mut world =
                World::default().with(&SERVICE_CIDR, "", "more", going).with(&IP_ADDRESS, "", taken, address());
            if let Some(other) = other {
                world = world.with(&SERVICE_CIDR, "", "other", other);
            }
            let actions = world.plan(&CONTROLLER, &Key::new("", TERMINATING)).actions;
            let [Action::Update { part, .. }] = &actions[..] else { panic!("one update: {actions:?}") };
            assert_eq!(*part == "status", stays, "{taken}");
        };
        check("10.43.0.1", None, false);
        check("10.44.0.1", None, true);
        check("fd44::1", None, true);
        check("10.44.0.1", Some(range(&["10.44.0.0/24"], json!({}))), false);
        check("10.44.0.1", Some(range(&["10.44.0.0/24"], dying(&["x"]))), true);
        let woken = World::keys(&CONTROLLER, &IP_ADDRESS, "", "10.44.0.1", Some(address()), None);
        assert_eq!(woken, [Key::new("", TERMINATING)]);
    }
}
