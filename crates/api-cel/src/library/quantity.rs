//! Resource quantities, in units of 10^-9. Magnitudes above 10^29 saturate.
//! Spec: <https://kubernetes.io/docs/reference/using-api/cel/#kubernetes-quantity-library>.

use super::comparison;
use crate::meter::{Error, Meter, Outcome};
use crate::value::Value::{self, Bool, Int};

pub(super) const FUNCTIONS: &str = "add asApproximateFloat asInteger compareTo isGreaterThan isInteger
    isLessThan isQuantity quantity sign sub";

const ONE: i128 = 1_000_000_000;

/// Significant digits that are kept.
const DIGITS_MAX: usize = 36;

const INVALID: &str = "quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'";

#[derive(Debug)]
pub(crate) struct Quantity {
    pub(crate) nanos: i128,
    /// The power of ten, if upstream holds the quantity as a 64-bit integer times that power. It depends on how the quantity was
    /// written, and `isInteger` depends on it: `1000m` and `1.5Gi` are not integers.
    scale: Option<i64>,
}

pub(super) fn call(_: &Meter<'_>, name: &str, arguments: &[Value]) -> Outcome {
    let integer = |nanos: i128| i64::try_from(nanos / ONE).ok().filter(|_| nanos % ONE == 0);
    Ok(match (name, arguments) {
        ("quantity", [Value::String(text)]) => Value::Quantity(Quantity::parse(text).ok_or(INVALID)?.into()),
        ("isQuantity", [Value::String(text)]) => Bool(Quantity::parse(text).is_some()),
        ("sign", [Value::Quantity(quantity)]) => Int(quantity.nanos.signum() as i64),
        ("isInteger", [Value::Quantity(quantity)]) => {
            Bool(quantity.scale >= Some(0) && integer(quantity.nanos).is_some())
        }
        ("asInteger", [Value::Quantity(quantity)]) => {
            Int(integer(quantity.nanos).ok_or("cannot convert value to integer")?)
        }
        ("asApproximateFloat", [Value::Quantity(quantity)]) => Value::Double(quantity.nanos as f64 / ONE as f64),
        ("add" | "sub", [Value::Quantity(left), right]) => {
            let (nanos, scale) = match right {
                Value::Quantity(right) => (right.nanos, right.scale),
                Int(number) => (i128::from(*number) * ONE, Some(0)),
                _ => return Err(Error::NoOverload),
            };
            let nanos = if name == "add" { left.nanos.saturating_add(nanos) } else { left.nanos.saturating_sub(nanos) };
            Value::Quantity(Quantity { nanos, scale: left.scale.min(scale) }.into())
        }
        (_, [Value::Quantity(left), Value::Quantity(right)]) => comparison(name, left.nanos.cmp(&right.nanos))?,
        _ => return Err(Error::NoOverload),
    })
}

impl Quantity {
    /// Parses `1.5Gi`, `100m` or `1e3`. Anything finer than 10^-9 is rounded away from zero.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
        let length = unsigned.bytes().take_while(|byte| byte.is_ascii_digit() || *byte == b'.').count();
        let (number, suffix) = unsigned.split_at(length);
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        if text.is_empty() || fraction.contains('.') {
            return None;
        }

        let binary = ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"].iter().position(|known| *known == suffix);
        let decimal = ["n", "u", "m", "", "k", "M", "G", "T", "P", "E"].iter().position(|known| *known == suffix);
        // The suffix multiplies the number by `factor * 10^power`. Decimal suffixes start at 10^-9.
        let (factor, power) = match (binary, decimal) {
            (Some(at), _) => (1_i128 << (10 * (at + 1)), 0),
            (_, Some(at)) => (1, 3 * at as i64 - 9),
            _ => (1, suffix.strip_prefix(['e', 'E'])?.parse::<i32>().ok()?.into()),
        };

        let whole_digits = whole.trim_start_matches('0').len().max(1);
        // Upstream holds the quantity as a 64-bit integer only if it has few enough digits. See `scale`.
        let integer_scale = match binary {
            Some(at) => (fraction.is_empty() && whole_digits + 3 * (at + 1) <= 14).then_some(0),
            None => (whole_digits + fraction.len() <= 18).then_some(power - fraction.len() as i64),
        };

        let digits = [whole, fraction].concat();
        let digits = digits.trim_start_matches('0');
        // With a binary suffix, fewer digits leave room for its factor.
        let significant = &digits[..digits.len().min(if binary.is_some() { DIGITS_MAX - 17 } else { DIGITS_MAX })];
        // From here on, the amount in nanos is `mantissa * 10^power`.
        let power = power + 9 + (digits.len() - significant.len()) as i64 - fraction.len() as i64;

        let mantissa = significant.parse::<i128>().unwrap_or(0) * factor;
        let scale = 10_i128.saturating_pow(power.unsigned_abs().min(40) as u32);
        let nanos =
            if power >= 0 { mantissa.saturating_mul(scale) } else { mantissa / scale + (mantissa % scale).signum() };
        // As upstream, a binary quantity is capped at `i64::MAX`.
        let nanos = if binary.is_some() { nanos.min(i128::from(i64::MAX) * ONE) } else { nanos };

        Some(Self { nanos: if text.starts_with('-') { -nanos } else { nanos }, scale: integer_scale })
    }
}
