//! Equality and ordering of values.

use std::cmp::Ordering;

use crate::keyed_list;
use crate::meter::{Error, Meter, Outcome};
use crate::value::Value;

/// Weight that one cost unit pays for in a comparison: eight small values, or 64 bytes of text.
const WEIGHT_PER_UNIT: u64 = 64;

/// Charges for one comparison. Its cost is bounded by the smaller value.
fn charge(meter: &Meter<'_>, left: &Value, right: &Value) -> Outcome<()> {
    meter.charge(1 + left.weight().min(right.weight()) / WEIGHT_PER_UNIT)
}

pub(crate) fn equal(meter: &Meter<'_>, left: &Value, right: &Value) -> Outcome<bool> {
    charge(meter, left, right)?;
    equal_prepaid(meter, left, right)
}

/// Compares two values whose comparison [`equal`] has already charged for. Lists that are sets or maps are equal in any
/// order.
fn equal_prepaid(meter: &Meter<'_>, left: &Value, right: &Value) -> Outcome<bool> {
    Ok(match (left, right) {
        (Value::List(left), Value::List(right)) | (Value::Optional(left), Value::Optional(right)) => {
            left.items.len() == right.items.len()
                && (all_pairs_equal(meter, left.items.iter().zip(&right.items))?
                    || keyed_list::contains_all(meter, equal, left, right)?)
        }
        (Value::Map(left), Value::Map(right)) => {
            let pairs = left.entries.iter().zip(&right.entries);
            left.entries.len() == right.entries.len()
                && all_pairs_equal(meter, pairs.flat_map(|(left, right)| [(&left.0, &right.0), (&left.1, &right.1)]))?
        }
        _ => equal_scalars(left, right),
    })
}

fn all_pairs_equal<'a>(meter: &Meter<'_>, pairs: impl Iterator<Item = (&'a Value, &'a Value)>) -> Outcome<bool> {
    for (left, right) in pairs {
        if !equal_prepaid(meter, left, right)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The index of the first item that equals `needle`.
pub(crate) fn position<'a>(
    meter: &Meter<'_>,
    items: impl IntoIterator<Item = &'a Value>,
    needle: &Value,
) -> Outcome<Option<usize>> {
    for (at, item) in items.into_iter().enumerate() {
        if equal(meter, item, needle)? {
            return Ok(Some(at));
        }
    }
    Ok(None)
}

fn equal_scalars(left: &Value, right: &Value) -> bool {
    match (left, right) {
        (Value::Null, Value::Null) => true,
        (Value::Type(left), Value::Type(right)) => left == right,
        (Value::Quantity(left), Value::Quantity(right)) => left.nanos == right.nanos,
        (Value::Ip(left), Value::Ip(right)) => left == right,
        (Value::Cidr(left, bits), Value::Cidr(right, other_bits)) => (left, bits) == (right, other_bits),
        (Value::Semver(left), Value::Semver(right)) => left == right,
        (Value::Url(left), Value::Url(right)) => left.text == right.text,
        (Value::Format(left), Value::Format(right)) => left.name == right.name,
        _ => scalars(left, right) == Some(Ordering::Equal),
    }
}

/// The order of two values, or an error if they have none.
pub(crate) fn order(meter: &Meter<'_>, left: &Value, right: &Value) -> Outcome<Ordering> {
    charge(meter, left, right)?;
    let is_nan = || double(left).is_some() && double(right).is_some();
    scalars(left, right).ok_or_else(|| if is_nan() { "NaN values cannot be ordered".into() } else { Error::NoOverload })
}

/// Numbers of different types compare by value. `None` for NaN and for types that have no order.
pub(crate) fn scalars(left: &Value, right: &Value) -> Option<Ordering> {
    match (left, right) {
        (Value::String(left), Value::String(right)) => Some(left.cmp(right)),
        (Value::Bool(left), Value::Bool(right)) => Some(left.cmp(right)),
        (Value::Bytes(left), Value::Bytes(right)) => Some(left.cmp(right)),
        (Value::Duration(left), Value::Duration(right)) => Some(left.cmp(right)),
        (Value::Timestamp(left), Value::Timestamp(right)) => Some(left.nanos().cmp(&right.nanos())),
        (Value::Double(_), _) | (_, Value::Double(_)) => double(left)?.partial_cmp(&double(right)?),
        _ => Some(integer(left)?.cmp(&integer(right)?)),
    }
}

pub(crate) fn integer(value: &Value) -> Option<i128> {
    match value {
        Value::Int(number) => Some((*number).into()),
        Value::Uint(number) => Some((*number).into()),
        _ => None,
    }
}

pub(crate) fn double(value: &Value) -> Option<f64> {
    if let Value::Double(number) = value { Some(*number) } else { integer(value).map(|number| number as f64) }
}

/// The order of map keys: booleans, then numbers, then strings.
pub(crate) fn keys(left: &Value, right: &Value) -> Ordering {
    let rank = |key: &Value| match key {
        Value::Bool(_) => 0,
        Value::Int(_) | Value::Uint(_) => 1,
        Value::String(_) => 3,
        _ => 2,
    };
    scalars(left, right).unwrap_or_else(|| rank(left).cmp(&rank(right)))
}
