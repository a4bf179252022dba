//! Values that are an integer or a percentage, such as `25%`.
//!
//! See `maxSurge` in <https://kubernetes.io/docs/concepts/workloads/controllers/deployment/#rolling-update-deployment>.

use api_json::Value;

use crate::field::{Errors, Path};

/// The error message for a malformed percentage.
const FORMAT_MESSAGE: &str = "a valid percent string must be a numeric string followed by an ending '%' (e.g. '1%',  or '93%', \
                      regex used for validation is '[0-9]+%')";

/// Resolves a value against `total`, rounding a percentage up or down. An invalid value gives 0.
#[must_use]
pub fn of(value: &Value, total: i64, up: bool) -> i64 {
    match (value, percentage(value)) {
        (Value::Number(number), _) => number.as_i64().unwrap_or_default(),
        (_, Some(percent)) => {
            let hundredths = total.saturating_mul(percent);
            hundredths.div_euclid(100) + i64::from(up && hundredths.rem_euclid(100) > 0)
        }
        _ => 0,
    }
}

/// Parses a percentage. Returns `None` for other values.
fn percentage(value: &Value) -> Option<i64> {
    let digits = value.as_str()?.strip_suffix('%')?;
    digits.bytes().all(|byte| byte.is_ascii_digit()).then(|| digits.parse().ok()).flatten()
}

/// Returns the integer or the percentage's number, for comparisons in validation.
pub(in crate::kinds) fn plain(value: &Value) -> i64 {
    value.as_i64().or_else(|| percentage(value)).unwrap_or_default()
}

/// Checks that a value is a non-negative integer or a percentage.
pub(in crate::kinds) fn validate(value: &Value, path: &Path<'_>, errors: &mut Errors) {
    match value {
        Value::String(_) if percentage(value).is_none() => errors.invalid(path, value.clone(), FORMAT_MESSAGE),
        Value::Number(number) if number.as_i64().is_none_or(|number| number < 0) => {
            errors.invalid(path, value.clone(), super::NOT_NEGATIVE);
        }
        _ => {}
    }
}

/// Checks that a percentage is at most 100%.
pub(in crate::kinds) fn validate_at_most_100(value: &Value, path: &Path<'_>, errors: &mut Errors) {
    if percentage(value).is_some_and(|percent| percent > 100) {
        errors.invalid(path, value.clone(), "must not be greater than 100%");
    }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn rounds_percentages_up_or_down() {
        let check =
            |value: Value, total, up, down| assert_eq!((of(&value, total, true), of(&value, total, false)), (up, down));

        check(json!("25%"), 10, 3, 2);
        check(json!("25%"), 4, 1, 1);
        check(json!("25%"), 1, 1, 0);
        check(json!("0%"), 10, 0, 0);
        check(json!("100%"), 7, 7, 7);
        check(json!(3), 10, 3, 3);
        check(json!("x%"), 10, 0, 0);
    }
}
