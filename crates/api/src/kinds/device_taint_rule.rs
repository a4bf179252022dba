//! DeviceTaintRule: a taint that an administrator adds to devices, without changing their driver's ResourceSlices.
//!
//! See
//! <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/#device-taints-and-tolerations>.

use api_json::{Value, json};
use api_views::{DeviceRequestAllocationResult, DeviceTaint, DeviceTaintRule, DeviceTaintSelector};

use super::columns::{AGE, NAME, age};
use super::pod::validate::remote::driver;
use super::read::owner_uids;
use super::{BuiltIn, Column, Ctx, Hooks, Index, Kind, OWNER_INDEX, Storage, Subresource, device, workload, writable};
use crate::field::{Errors, Path};
use crate::{condition, meta};

const TYPE: &str = "io.k8s.api.resource.v1.DeviceTaintRule";

/// DeviceTaintRule of resource.k8s.io/v1.
pub static DEVICE_TAINT_RULE: Kind = Kind::built_in(&BuiltIn {
    group: "resource.k8s.io",
    kind: "DeviceTaintRule",
    list_kind: "DeviceTaintRuleList",
    plural: "devicetaintrules",
    singular: "devicetaintrule",
    subresources: &[Subresource::status("DeviceTaintRule", TYPE, writable::STATUS)],
    type_name: TYPE,
    storage: Some(Storage { prefix: "resource.k8s.io/devicetaintrules", other: None }),
    indexes: &[
        Index { name: OWNER_INDEX, values: owner_uids },
        Index { name: EFFECT_INDEX, values: |rule| vec![taint(rule).effect().to_owned()] },
    ],
    columns: &[
        NAME,
        Column::text("Key", "The taint's key.", 0, |rule, _| taint(rule).key().into()),
        Column::text("Value", "The taint's value.", 0, |rule, _| taint(rule).value().into()),
        Column::text("Effect", "The taint's effect.", 0, |rule, _| taint(rule).effect().into()),
        Column::text("TimeAdded", "Time since the taint got its effect.", 0, |rule, now| {
            age(taint(rule).time_added(), now).into()
        }),
        AGE,
    ],
    hooks: Hooks {
        prepare_create,
        prepare_update: workload::prepare_update,
        stamp,
        validate,
        validate_subresource: Some(|_, new, _, errors| validate_status(new, errors)),
        ..Hooks::NONE
    },
    ..BuiltIn::STORED
});

/// The index of rules by the effect of their taint.
pub const EFFECT_INDEX: &str = "taintEffect";

/// Maximum number of conditions in a rule's status.
pub const CONDITIONS_MAX: usize = 8;

/// The names that identify a device.
#[derive(Clone, Copy, Debug)]
pub struct DeviceId<'a> {
    /// The driver that publishes the device.
    pub driver: &'a str,
    /// The pool, which is unique for its driver.
    pub pool: &'a str,
    /// The device, which is unique in its pool.
    pub device: &'a str,
}

impl<'a> From<&'a DeviceRequestAllocationResult> for DeviceId<'a> {
    fn from(allocated: &'a DeviceRequestAllocationResult) -> Self {
        Self { driver: allocated.driver(), pool: allocated.pool(), device: allocated.device() }
    }
}

/// Returns whether a rule taints a device. An empty selector matches every device, and an absent one matches none.
#[must_use]
pub fn selects(rule: &DeviceTaintRule, id: DeviceId<'_>) -> bool {
    let Some(selector) = rule.spec().device_selector_opt() else { return false };

    selector.driver_opt().is_none_or(|driver| driver == id.driver)
        && selector.pool_opt().is_none_or(|pool| pool == id.pool)
        && selector.device_opt().is_none_or(|device| device == id.device)
}

fn taint(rule: &Value) -> &DeviceTaint {
    DeviceTaintRule::of(rule).spec().taint()
}

fn prepare_create(rule: &mut Value, ctx: &Ctx) {
    workload::prepare_create(rule, json!({}));
    if taint(rule).time_added_opt().is_none() {
        set_time_added(rule, ctx);
    }
}

/// Renews `timeAdded` when the effect changes, unless the client has changed it too. Otherwise a rule that was tried
/// with the effect None would already have used up the claims' `tolerationSeconds`.
fn stamp(new: &mut Value, old: &Value, ctx: &Ctx) {
    let after = taint(new);
    let before = taint(old);
    let is_outdated = after.effect() != before.effect() && after.time_added() == before.time_added();

    if is_outdated || after.time_added_opt().is_none() {
        set_time_added(new, ctx);
    }
}

fn set_time_added(rule: &mut Value, ctx: &Ctx) {
    rule["spec"]["taint"]["timeAdded"] = meta::time(ctx.now).into();
}

fn validate(rule: &Value, errors: &mut Errors) {
    let spec = DeviceTaintRule::of(rule).spec();
    let path = Path::new("spec");

    validate_selector(spec.device_selector(), &path.child("deviceSelector"), errors);
    device::taint(spec.taint(), &path.child("taint"), errors);
}

fn validate_selector(selector: &DeviceTaintSelector, path: &Path<'_>, errors: &mut Errors) {
    if let Some(name) = selector.driver_opt() {
        driver(name, &path.child("driver"), errors);
    }
    if let Some(name) = selector.pool_opt() {
        device::pool(name, &path.child("pool"), errors);
    }
    if let Some(name) = selector.device_opt() {
        device::label(name, &path.child("device"), errors);
    }
}

fn validate_status(rule: &Value, errors: &mut Errors) {
    condition::validate(rule, errors);

    let count = DeviceTaintRule::of(rule).status().conditions().len();
    if count > CONDITIONS_MAX {
        errors.too_many(&Path::new("status").child("conditions"), count, CONDITIONS_MAX);
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;

    #[test]
    fn selector_matches_by_each_name_that_it_has() {
        let id = DeviceId { driver: "d", pool: "p", device: "0" };
        let cases = [
            (Value::Null, false),
            (json!({}), true),
            (json!({ "driver": "d" }), true),
            (json!({ "pool": "p" }), true),
            (json!({ "device": "0" }), true),
            (json!({ "driver": "d", "pool": "p", "device": "0" }), true),
            (json!({ "driver": "other", "pool": "p", "device": "0" }), false),
            (json!({ "driver": "d", "pool": "other", "device": "0" }), false),
            (json!({ "driver": "d", "pool": "p", "device": "other" }), false),
        ];

        for (selector, expected) in cases {
            let rule = DeviceTaintRule::from(json!({ "spec": { "deviceSelector": selector } }));
            assert_eq!(selects(&rule, id), expected, "{selector}");
        }
    }

    #[test]
    fn time_added_follows_the_effect() {
        const STORED: &str = "1969-01-01T00:00:00Z";
        const CHOSEN: &str = "1969-06-01T00:00:00Z";
        const NOW: &str = "1970-01-01T00:00:00Z";
        let rule =
            |effect: &str, time: Option<&str>| json!({ "spec": { "taint": { "effect": effect, "timeAdded": time } } });
        let cases = [
            ("None", Some(STORED), STORED),
            ("None", Some(CHOSEN), CHOSEN),
            ("None", None, NOW),
            ("NoExecute", Some(STORED), NOW),
            ("NoExecute", Some(CHOSEN), CHOSEN),
            ("NoExecute", None, NOW),
        ];

        for (effect, time, expected) in cases {
            let mut new = rule(effect, time);
            stamp(&mut new, &rule("None", Some(STORED)), &Ctx { now: Timestamp::UNIX_EPOCH });
            assert_eq!(taint(&new).time_added(), expected, "{effect} at {time:?}");
        }
    }
}
