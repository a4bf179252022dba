//! Validation of a device capacity's `requestPolicy`.
//!
//! See <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/#consumable-capacity>.

use api_json::Value;
use api_views::{CapacityRequestPolicyRange, DeviceCapacity};

use crate::field::{Errors, Path};
use crate::kinds::device::bounded;
use crate::quantity::Quantity;

/// Maximum number of `validValues`.
const VALUES_MAX: usize = 10;

const NANOS_PER_MILLI: i128 = 1_000_000;
const NANOS_PER_UNIT: i128 = 1_000_000_000;

/// Validates a capacity. `is_shared` is the device's `allowMultipleAllocations`.
pub(super) fn validate(capacity: &DeviceCapacity, is_shared: bool, path: &Path<'_>, errors: &mut Errors) {
    let Some(policy) = capacity.request_policy_opt() else { return };
    let path = path.child("requestPolicy");
    if !is_shared {
        return errors.forbidden(&path, "allowMultipleAllocations must be true");
    }

    let total = amount(capacity.value());
    let default_value = amount(policy.default());
    let values = policy.valid_values();
    let range = policy.valid_range_opt();
    let required = |field: &str| format!("required when {field} is defined");

    match (values.is_empty(), range, default_value) {
        (false, Some(_), _) => {
            let why = r#"exactly one policy can be specified, cannot specify "validValues" and "validRange" at the same time"#;
            errors.forbidden(&path, why);
        }
        (false, None, None) => errors.required(&path.child("default"), required("validValues")),
        (true, Some(_), None) => errors.required(&path.child("default"), required("validRange")),
        (false, None, Some(default_value)) => {
            choice(values, &default_value, total.as_ref(), &path.child("validValues"), errors)
        }
        (true, Some(range), Some(default_value)) => {
            between(range, &default_value, total.as_ref(), &path.child("validRange"), errors)
        }
        (true, None, _) => {}
    }
}

/// Checks that a range with a fraction can be computed in 64-bit thousandths, as upstream's scheduler does.
pub(super) fn validate_precision(capacity: &DeviceCapacity, path: &Path<'_>, errors: &mut Errors) {
    let policy = capacity.request_policy();
    let Some(range) = policy.valid_range_opt() else { return };
    let fields = [("default", policy.default()), ("min", range.min()), ("max", range.max()), ("step", range.step())];
    let amounts: Vec<(&str, Quantity)> =
        fields.into_iter().filter_map(|(field, text)| Some((field, amount(text)?))).collect();
    if amounts.iter().all(|(_, amount)| amount.nanos() % NANOS_PER_UNIT == 0) {
        return;
    }

    let path = path.child("requestPolicy");
    let path = path.child("validRange");
    for (field, amount) in amounts {
        if i128::from(amount.milli_value()) * NANOS_PER_MILLI != amount.nanos() {
            errors.invalid(&path.child(field), amount.to_string(), "value cannot be represented as a milli value");
        }
    }
}

fn amount(text: &str) -> Option<Quantity> {
    text.parse().ok()
}

/// Validates `validValues`: ascending, distinct, within the `total` capacity, and including the default.
fn choice(values: &[Value], default_value: &Quantity, total: Option<&Quantity>, path: &Path<'_>, errors: &mut Errors) {
    let known: Vec<Quantity> =
        bounded(values, VALUES_MAX, path, errors).iter().filter_map(|value| Quantity::from_json(value).ok()).collect();

    for (index, value) in known.iter().enumerate() {
        let path = path.index(index);
        if index > 0 && known[index - 1] > *value {
            errors.invalid(&path, value.to_string(), "values must be sorted in ascending order");
        }
        if let Some(total) = total.filter(|total| value > *total) {
            errors.invalid(&path, value.to_string(), format!("option is larger than capacity value: {total}"));
        }
        if known[..index].contains(value) {
            errors.duplicate(&path, value.to_string());
        }
    }

    if !known.contains(default_value) {
        errors.invalid(path, default_value.to_string(), "default value is not valid according to the requestPolicy");
    }
}

/// Validates `validRange`: its bounds and step must fit the `total` capacity, and the default and maximum must lie on a
/// step.
fn between(
    range: &CapacityRequestPolicyRange,
    default_value: &Quantity,
    total: Option<&Quantity>,
    path: &Path<'_>,
    errors: &mut Errors,
) {
    let [min, max, step] = [range.min(), range.max(), range.step()].map(amount);
    let Some(min) = min else { return errors.required(&path.child("min"), "required when validRange is defined") };
    let mut report_if = |field: &str, is_wrong: bool, value: &Quantity, why: String| {
        if is_wrong {
            errors.invalid(&path.child(field), value.to_string(), why);
        }
    };

    if let Some(total) = total {
        report_if("min", min > *total, &min, format!("min is larger than capacity value: {total}"));
    }
    report_if("default", *default_value < min, default_value, format!("default is less than min: {min}"));

    if let Some(max) = &max {
        report_if("max", min > *max, &min, format!("min is larger than max: {max}"));
        if let Some(total) = total {
            report_if("max", max > total, max, format!("max is larger than capacity value: {total}"));
        }
        report_if("default", default_value > max, default_value, format!("default is more than max: {max}"));
    }

    let Some(step) = step else { return };
    if step.nanos() <= 0 {
        return report_if("step", true, &step, "must be greater than zero".to_owned());
    }

    if let Some(total) = total {
        let added = min.plus(&step);
        report_if("step", added > *total, &step, format!("one step {added} is larger than capacity value: {total}"));
    }
    for value in [Some(default_value), max.as_ref()].into_iter().flatten() {
        let is_off_step = (value.nanos() - min.nanos()) % step.nanos() != 0;
        report_if("step", is_off_step, value, format!("value is not a multiple of a given step ({step}) from ({min})"));
    }
}
