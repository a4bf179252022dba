//! Field selection, indexing, arithmetic and comparison.

use crate::ast::{Operator, Selection};
use crate::meter::{Error, Meter, Outcome};
use crate::value::{Map, Value};
use crate::{compare, keyed_list};

const OVERFLOW: &str = "integer overflow";

/// A key in an error message. Errors can be absorbed, so making one must take constant time.
pub(crate) fn describe_key(key: &Value) -> String {
    match key {
        Value::String(text) => format!("{text:.100}"),
        Value::Bool(is) => is.to_string(),
        _ => compare::integer(key).map_or_else(|| key.type_name().to_owned(), |number| number.to_string()),
    }
}

/// Charges for the key comparisons of a binary search.
fn charge_lookup(meter: &Meter<'_>, map: &Map, key_bytes: usize) -> Outcome<()> {
    meter.charge(key_bytes as u64 * u64::from(map.entries.len().max(2).ilog2()) / 512)
}

/// The value to select from, and whether it came from an optional. Selections that follow an optional one are optional too.
fn unwrap_optional(operand: &Value) -> (&Value, bool) {
    match operand {
        Value::Optional(inner) => (inner.items.first().unwrap_or(&Value::Null), true),
        other => (other, false),
    }
}

/// Turns a lookup into a result. An absent value is an empty optional if `optional`, and otherwise the error `missing`.
fn lookup_result(value: Option<&Value>, optional: bool, missing: impl FnOnce() -> String) -> Outcome {
    match value {
        Some(Value::Error(message)) => Err(Error::Failed(message.clone())),
        value if optional => Ok(Value::optional(value.cloned())),
        Some(value) => Ok(value.clone()),
        None => Err(missing().into()),
    }
}

pub(crate) fn select(meter: &Meter<'_>, operand: &Value, field: &str, mode: Selection) -> Outcome {
    let (operand, was_optional) = unwrap_optional(operand);
    let value = match operand {
        Value::Map(map) => charge_lookup(meter, map, field.len()).map(|()| map.field(field))?,
        Value::Authorizer(authorizer) if field == "requestResource" => authorizer.request_resource.as_ref(),
        Value::List(_) => return Err("unsupported index type 'string' in list".into()),
        _ => None,
    };

    if mode == Selection::Presence {
        return Ok(Value::Bool(value.is_some()));
    }

    let optional = was_optional || mode == Selection::Optional;
    meter.charge(optional.into())?;
    lookup_result(value, optional, || format!("no such key: {field:.100}"))
}

pub(crate) fn index(meter: &Meter<'_>, operand: &Value, index: &Value, optional: bool) -> Outcome {
    let (operand, was_optional) = unwrap_optional(operand);
    let optional = optional || was_optional;
    meter.charge(optional.into())?;

    match operand {
        Value::List(list) => {
            let unsupported = || format!("unsupported index type '{}' in list", index.type_name());
            let at = compare::double(index).filter(|at| at.fract() == 0.0).ok_or_else(unsupported)?;
            let item = list.items.get(at as usize).filter(|_| at >= 0.0);
            lookup_result(item, optional, || format!("index out of bounds: {}", describe_key(index)))
        }
        Value::Map(map) => {
            charge_lookup(meter, map, index.text_len())?;
            lookup_result(map.get(index), optional, || format!("no such key: {}", describe_key(index)))
        }
        _ if optional => Ok(Value::optional(None)),
        _ => Err(format!("no such key: {}", describe_key(index)).into()),
    }
}

pub(crate) fn negate(operand: &Value) -> Outcome {
    match operand {
        Value::Int(number) => Ok(Value::Int(number.checked_neg().ok_or(OVERFLOW)?)),
        Value::Duration(nanos) => Ok(Value::Duration(nanos.checked_neg().ok_or(OVERFLOW)?)),
        Value::Double(number) => Ok(Value::Double(-number)),
        _ => Err(Error::NoOverload),
    }
}

pub(crate) fn binary(meter: &Meter<'_>, operator: Operator, left: &Value, right: &Value) -> Outcome {
    Ok(Value::Bool(match operator {
        Operator::Equal => compare::equal(meter, left, right)?,
        Operator::NotEqual => !compare::equal(meter, left, right)?,
        Operator::Less => compare::order(meter, left, right)?.is_lt(),
        Operator::LessOrEqual => compare::order(meter, left, right)?.is_le(),
        Operator::Greater => compare::order(meter, left, right)?.is_gt(),
        Operator::GreaterOrEqual => compare::order(meter, left, right)?.is_ge(),
        Operator::In => contains(meter, right, left)?,
        _ => return arithmetic(meter, operator, left, right),
    }))
}

pub(crate) fn contains(meter: &Meter<'_>, container: &Value, needle: &Value) -> Outcome<bool> {
    meter.charge(1)?;
    match container {
        Value::List(list) => Ok(compare::position(meter, &list.items, needle)?.is_some()),
        Value::Map(map) => charge_lookup(meter, map, needle.text_len()).map(|()| map.has_key(needle)),
        _ => Err(Error::NoOverload),
    }
}

/// Applies `+`, `-`, `*`, `/` or `%`. Integers are computed in 128 bits and then checked against the range of their
/// type.
fn arithmetic(meter: &Meter<'_>, operator: Operator, left: &Value, right: &Value) -> Outcome {
    use Operator::{Add, Divide, Multiply, Subtract};
    meter.charge(1)?;
    meter.charge_text(left.text_len() + right.text_len())?;

    let exact = |left: i128, right: i128| -> Outcome<i128> {
        match operator {
            Add => Ok(left + right),
            Subtract => Ok(left - right),
            Multiply => Ok(left.checked_mul(right).ok_or(OVERFLOW)?),
            Divide => Ok(left.checked_div(right).ok_or("division by zero")?),
            // What is left is `%`. It counts as an overflow wherever the 64-bit division would be one.
            _ if left == i64::MIN.into() && right == -1 => Err(OVERFLOW.into()),
            _ => Ok(left.checked_rem(right).ok_or("modulus by zero")?),
        }
    };
    let int = |left: i64, right: i64| Ok(i64::try_from(exact(left.into(), right.into())?).map_err(|_| OVERFLOW)?);

    match (operator, left, right) {
        (_, Value::Int(left), Value::Int(right)) => int(*left, *right).map(Value::Int),
        (_, Value::Uint(left), Value::Uint(right)) => {
            let number = exact((*left).into(), (*right).into())?;
            Ok(Value::Uint(number.try_into().map_err(|_| "unsigned integer overflow")?))
        }
        (Add, Value::Double(left), Value::Double(right)) => Ok(Value::Double(left + right)),
        (Subtract, Value::Double(left), Value::Double(right)) => Ok(Value::Double(left - right)),
        (Multiply, Value::Double(left), Value::Double(right)) => Ok(Value::Double(left * right)),
        (Divide, Value::Double(left), Value::Double(right)) => Ok(Value::Double(left / right)),
        (Add, Value::String(left), Value::String(right)) => Ok(Value::text(&[&**left, &**right].concat())),
        (Add, Value::Bytes(left), Value::Bytes(right)) => Ok(Value::Bytes([&**left, &**right].concat().into())),
        (Add, Value::List(left), Value::List(right)) => keyed_list::add(meter, compare::equal, left, right),
        (Add | Subtract, Value::Duration(left), Value::Duration(right)) => int(*left, *right).map(Value::Duration),
        (Add | Subtract, Value::Timestamp(time), Value::Duration(nanos))
        | (Add, Value::Duration(nanos), Value::Timestamp(time)) => {
            let moved = exact(time.nanos(), (*nanos).into())?;
            Ok(Value::Timestamp(time.with_nanos(moved).ok_or("timestamp overflow")?))
        }
        (Subtract, Value::Timestamp(left), Value::Timestamp(right)) => {
            Ok(Value::Duration((left.nanos() - right.nanos()).try_into().map_err(|_| OVERFLOW)?))
        }
        _ => Err(Error::NoOverload),
    }
}
