//! Functions on lists, sets and optionals.

use std::cmp::Ordering;

use crate::ast::Operator;
use crate::compare::{self, position};
use crate::meter::{Error, Meter, Outcome};
use crate::operators;
use crate::value::Value::{self, Bool, Int, List, Map, Optional};

pub(super) const FUNCTIONS: &str = "contains distinct first flatten hasValue indexOf isSorted last lastIndexOf
    lists.range max min optional.none optional.of optional.ofNonZeroValue optional.unwrap or orValue reverse
    sets.contains sets.equivalent sets.intersects size slice sort sum unwrapOpt value";

pub(super) fn call(meter: &Meter<'_>, name: &str, arguments: &[Value]) -> Outcome {
    let optional = |value: Option<&Value>| meter.charge(1).map(|()| Value::optional(value.cloned()));
    Ok(match (name, arguments) {
        ("size", [List(list)]) => Value::count(list.items.len()),
        ("size", [Map(map)]) => Value::count(map.entries.len()),
        ("hasValue", [Optional(inner)]) => Bool(!inner.items.is_empty()),
        ("value", [Optional(inner)]) => inner.items.first().ok_or("optional.none() dereference")?.clone(),
        // The evaluator does not get here if the receiver has a value.
        ("orValue", [Optional(_), other]) | ("or", [Optional(_), other @ Optional(_)]) => other.clone(),
        ("optional.none", []) => optional(None)?,
        ("optional.of", [value]) => optional(Some(value))?,
        ("optional.ofNonZeroValue", [value]) => optional(Some(value).filter(|value| !is_zero(value)))?,
        ("first", [List(list)]) => optional(list.items.first())?,
        ("last", [List(list)]) => optional(list.items.last())?,
        ("contains", [container, needle]) => Bool(operators::contains(meter, container, needle)?),
        ("indexOf", [List(list), needle]) => position(meter, &list.items, needle)?.map_or(Int(-1), Value::count),
        ("lastIndexOf", [List(list), needle]) => {
            let from_end = position(meter, list.items.iter().rev(), needle)?;
            from_end.map_or(Int(-1), |from_end| Value::count(list.items.len() - 1 - from_end))
        }
        ("sets.contains", [List(all), List(part)]) => {
            Bool(!any_with_membership(meter, &part.items, &all.items, false)?)
        }
        ("sets.intersects", [List(left), List(right)]) => {
            Bool(any_with_membership(meter, &left.items, &right.items, true)?)
        }
        ("sets.equivalent", [List(left), List(right)]) => Bool(
            !any_with_membership(meter, &left.items, &right.items, false)?
                && !any_with_membership(meter, &right.items, &left.items, false)?,
        ),
        ("lists.range", [Int(count)]) => {
            meter.charge(2 + u64::try_from(*count).unwrap_or(0))?;
            Value::list((0..*count).map(Int).collect())
        }
        ("min" | "max", [_, _, ..]) => extreme(meter, arguments, name == "max")?,
        (_, [List(list), rest @ ..]) => return on_items(meter, name, &list.items, rest),
        _ => return Err(Error::NoOverload),
    })
}

/// Functions that visit every item.
fn on_items(meter: &Meter<'_>, name: &str, items: &[Value], rest: &[Value]) -> Outcome {
    meter.charge(2 + items.len() as u64)?;
    Ok(match (name, rest) {
        ("min" | "max", []) => extreme(meter, items, name == "max")?,
        ("sum", []) => {
            let add = |sum: Value, item: &Value| operators::binary(meter, Operator::Add, &sum, item);
            match items.split_first() {
                None => Int(0),
                Some((first @ (Int(_) | Value::Uint(_) | Value::Double(_) | Value::Duration(_)), others)) => {
                    others.iter().try_fold(first.clone(), add)?
                }
                Some(_) => return Err(Error::NoOverload),
            }
        }
        ("isSorted", []) => {
            let order = |pair: &[Value]| compare::order(meter, &pair[0], &pair[1]);
            Bool(items.windows(2).try_fold(true, |so_far, pair| order(pair).map(|order| so_far && order.is_le()))?)
        }
        ("reverse", []) => Value::list(items.iter().rev().cloned().collect()),
        ("sort", []) => sort_by_key(meter, items.iter().map(|item| (item.clone(), item.clone())).collect())?,
        ("slice", [Int(start), Int(end)]) => {
            let range = usize::try_from(*start).ok().zip(usize::try_from(*end).ok());
            let invalid = || match range {
                None => format!("cannot slice({start}, {end}), negative indexes not supported"),
                _ if start > end => {
                    format!("cannot slice({start}, {end}), start index must be less than or equal to end index")
                }
                _ => format!("cannot slice({start}, {end}), list is length {}", items.len()),
            };
            Value::list(range.and_then(|(start, end)| items.get(start..end)).ok_or_else(invalid)?.to_vec())
        }
        ("distinct", []) => {
            let mut distinct = Vec::new();
            for item in items {
                if position(meter, &distinct, item)?.is_none() {
                    distinct.push(item.clone());
                }
            }
            Value::list(distinct)
        }
        ("flatten", [Int(..0)]) => return Err("level must be non-negative".into()),
        ("flatten", [] | [Int(0..)]) => {
            let mut flat = Vec::new();
            flatten(meter, items, if let [Int(levels)] = rest { *levels } else { 1 }, &mut flat)?;
            Value::list(flat)
        }
        ("optional.unwrap" | "unwrapOpt", []) => {
            let unwrap = |item: &Value| match item {
                Optional(inner) => inner.items.first().cloned().map(Ok),
                _ => Some(Err(Error::NoOverload)),
            };
            Value::list(items.iter().filter_map(unwrap).collect::<Outcome<_>>()?)
        }
        _ => return Err(Error::NoOverload),
    })
}

fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null | Bool(false) | Value::Duration(0) => true,
        Value::String(_) | Value::Bytes(_) => value.text_len() == 0,
        Value::Timestamp(time) => time.is_first(),
        List(list) => list.items.is_empty(),
        Map(map) => map.entries.is_empty(),
        _ => compare::double(value) == Some(0.0),
    }
}

/// Whether any of `items` is a member of `set` (if `is_member`), or is not one (otherwise).
fn any_with_membership(meter: &Meter<'_>, items: &[Value], set: &[Value], is_member: bool) -> Outcome<bool> {
    for item in items {
        meter.charge(set.is_empty().into())?;
        if position(meter, set, item)?.is_some() == is_member {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The first largest item if `is_max`, and otherwise the first smallest. Fails if there are no items.
pub(super) fn extreme(meter: &Meter<'_>, items: &[Value], is_max: bool) -> Outcome {
    let (mut best, others) =
        items.split_first().ok_or(if is_max { "max called on empty list" } else { "min called on empty list" })?;

    for item in others {
        if compare::order(meter, item, best)? == if is_max { Ordering::Greater } else { Ordering::Less } {
            best = item;
        }
    }

    Ok(best.clone())
}

fn flatten(meter: &Meter<'_>, items: &[Value], levels: i64, flat: &mut Vec<Value>) -> Outcome<()> {
    for item in items {
        match item {
            List(inner) if levels > 0 => {
                meter.charge(2 * inner.items.len() as u64)?;
                flatten(meter, &inner.items, levels - 1, flat)?;
            }
            _ => flat.push(item.clone()),
        }
    }
    Ok(())
}

/// Sorts pairs of a key and an item by key, and returns the list of the items.
pub(crate) fn sort_by_key(meter: &Meter<'_>, mut pairs: Vec<(Value, Value)>) -> Outcome {
    meter.charge_sort(pairs.len(), pairs.iter().fold(0, |sum, (key, _)| key.weight().saturating_add(sum)))?;

    // Sorting needs a total order: one type, and no NaN.
    let is_comparable = |key: &Value| key.type_name() == pairs[0].0.type_name() && compare::scalars(key, key).is_some();
    if !pairs.iter().all(|(key, _)| is_comparable(key)) {
        return Err("list elements must have the same type and be comparable".into());
    }

    pairs.sort_by(|(left, _), (right, _)| compare::keys(left, right));
    Ok(Value::list(pairs.into_iter().map(|(_, item)| item).collect()))
}
