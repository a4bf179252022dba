//! Resource quantities, in units of 10^-9. Magnitudes above 10^29 saturate.
//! Spec: <https://kubernetes.io/docs/reference/using-api/cel/#kubernetes-quantity-library>.

use super::{Declarations, Returns, comparison};
use crate::meter::{Error, Meter, Outcome};
use crate::value::Value::{self, Bool, Int, Quantity};

pub(super) const FUNCTIONS: Declarations = &[
    (Returns::Bool, &["isGreaterThan", "isInteger", "isLessThan", "isQuantity"]),
    (Returns::Int, &["asInteger", "compareTo", "sign"]),
    (Returns::Double, &["asApproximateFloat"]),
    (Returns::Scalar, &["add", "quantity", "sub"]),
];

const ONE: i128 = 1_000_000_000;

/// Significant digits that are kept.
const DIGITS_MAX: usize = 36;

const INVALID: &str = "quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'";

pub(super) fn call(_: &Meter<'_>, name: &str, arguments: &[Value]) -> Outcome {
    let integer = |nanos: i128| i64::try_from(nanos / ONE).ok().filter(|_| nanos % ONE == 0);
    Ok(match (name, arguments) {
        ("quantity", [Value::String(text)]) => Quantity(parse(text).ok_or(INVALID)?.into()),
        ("isQuantity", [Value::String(text)]) => Bool(parse(text).is_some()),
        ("sign", [Quantity(nanos)]) => Int(nanos.signum() as i64),
        ("isInteger", [Quantity(nanos)]) => Bool(integer(**nanos).is_some()),
        ("asInteger", [Quantity(nanos)]) => Int(integer(**nanos).ok_or("cannot convert value to integer")?),
        ("asApproximateFloat", [Quantity(nanos)]) => Value::Double(**nanos as f64 / ONE as f64),
        ("add" | "sub", [Quantity(left), right]) => {
            let right = match right {
                Quantity(nanos) => **nanos,
                Int(number) => i128::from(*number) * ONE,
                _ => return Err(Error::NoOverload),
            };
            Quantity(if name == "add" { left.saturating_add(right) } else { left.saturating_sub(right) }.into())
        }
        (_, [Quantity(left), Quantity(right)]) => comparison(name, left.cmp(right))?,
        _ => return Err(Error::NoOverload),
    })
}

/// Parses `1.5Gi`, `100m` or `1e3`. Anything finer than 10^-9 is rounded away from zero.
pub(crate) fn parse(text: &str) -> Option<i128> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let length = unsigned.bytes().take_while(|byte| byte.is_ascii_digit() || *byte == b'.').count();
    let (number, suffix) = unsigned.split_at(length);
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if whole.len() + fraction.len() == 0 || fraction.contains('.') {
        return None;
    }
    let binary = ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"].iter().position(|known| *known == suffix);
    let decimal = ["n", "u", "m", "", "k", "M", "G", "T", "P", "E"].iter().position(|known| *known == suffix);
    let (factor, power) = match (binary, decimal) {
        (Some(at), _) => (1_i128 << (10 * (at + 1)), 0),
        (_, Some(at)) => (1, 3 * at as i64 - 9),
        _ => (1, suffix.strip_prefix(['e', 'E'])?.parse::<i32>().ok()?.into()),
    };
    let digits = [whole, fraction].concat();
    let digits = digits.trim_start_matches('0');
    // With a binary suffix, fewer digits leave room for its factor.
    let significant = &digits[..digits.len().min(if binary.is_some() { DIGITS_MAX - 17 } else { DIGITS_MAX })];
    let power = power + 9 + (digits.len() - significant.len()) as i64 - fraction.len() as i64;
    let mantissa = significant.parse::<i128>().unwrap_or(0) * factor;
    let scale = 10_i128.saturating_pow(power.unsigned_abs().min(40) as u32);
    let nanos =
        if power >= 0 { mantissa.saturating_mul(scale) } else { mantissa / scale + (mantissa % scale).signum() };
    Some(if text.starts_with('-') { -nanos } else { nanos })
}
