//! The estimated cost and the result type of a function call.
//! Spec: <https://kubernetes.io/docs/reference/using-api/cel/#estimated-cost-limits>.
//!
//! The formulas are upstream's. Where upstream does not know a size and assumes the largest number, a smaller one is used here.
//! So the estimate is not higher than upstream's, and an expression that upstream accepts is accepted.

use crate::ast::{Expr, Kind};
use crate::library::Returns;
use crate::types::Type;
use crate::value::Value;

/// Bytes of the longest text that `string()` makes of a number or a timestamp.
const SCALAR_TEXT_MAX: u64 = 32;

/// The cost of reading a string of this size.
pub(crate) fn traversal(size: u64) -> u64 {
    size.div_ceil(10)
}

fn size(types: &[Type<'_>], at: usize) -> u64 {
    types.get(at).map_or(0, Type::size)
}

fn constant(arguments: &[Expr], at: usize) -> Option<&Value> {
    if let Kind::Literal(value) = &*arguments.get(at)?.kind { Some(value) } else { None }
}

/// The cost of a call without that of its arguments. The receiver is the first of `types`.
pub(crate) fn call_cost(name: &str, types: &[Type<'_>]) -> u64 {
    let (first, second) = (size(types, 0), size(types, 1));
    match (name, types.first()) {
        ("check", _) => 350_000,
        ("isSorted" | "sum" | "min" | "max" | "indexOf" | "lastIndexOf", Some(Type::List(item, _))) => {
            let is_text = matches!(**item, Type::Text(_) | Type::Bytes(_));
            first.saturating_mul(1 + if is_text { traversal(item.size()) } else { 0 })
        }
        ("contains", _) => traversal(first).saturating_mul(traversal(second)),
        ("matches" | "find" | "findAll", _) => traversal(first.saturating_add(1)).saturating_mul(second.div_ceil(4)),
        ("startsWith" | "endsWith", _) => traversal(second),
        ("replace" | "split" | "ip.isCanonical", _) => traversal(first.saturating_mul(2)),
        ("join", _) => traversal(joined_size(types)),
        ("validate", _) => traversal(second).saturating_mul(32),
        ("containsIP" | "containsCIDR", _) => {
            4 + if let Some(Type::Text(size)) = types.get(1) { traversal(*size) } else { 0 }
        }
        ("sets.contains" | "sets.intersects", _) => first.saturating_mul(second).saturating_add(1),
        ("sets.equivalent", _) => first.saturating_mul(second).saturating_mul(2).saturating_add(1),
        ("distinct" | "sort", _) => first.saturating_mul(first).saturating_mul(2),
        ("flatten" | "reverse", Some(Type::List(..))) => first,
        ("string", Some(Type::Bytes(_))) => traversal(first),
        (
            "bytes" | "cidr" | "format" | "indexOf" | "ip" | "isCIDR" | "isIP" | "isQuantity" | "isSemver"
            | "lastIndexOf" | "lowerAscii" | "quantity" | "semver" | "strings.quote" | "substring" | "trim"
            | "upperAscii" | "url",
            _,
        ) => traversal(first),
        _ => 1,
    }
}

fn joined_size(types: &[Type<'_>]) -> u64 {
    let (count, item) = (size(types, 0), types.first().and_then(Type::inner).map_or(0, Type::size));
    count.saturating_mul(item).saturating_add(count.saturating_sub(1).saturating_mul(size(types, 1)))
}

fn replaced_size(types: &[Type<'_>], arguments: &[Expr]) -> u64 {
    let (text, replacement) = (size(types, 0), size(types, 2));
    match constant(arguments, 1).map_or(0, Value::text_len) as u64 {
        0 => text.saturating_add(1).saturating_mul(replacement).saturating_add(text),
        replaced if replacement <= replaced => text,
        replaced => text.div_ceil(replaced).saturating_mul(replacement),
    }
}

pub(crate) fn result<'a>(name: &str, returns: Returns, types: &[Type<'a>], arguments: &[Expr]) -> Type<'a> {
    let first = types.first().unwrap_or(&Type::Sized(0));
    let item = || first.inner().cloned().unwrap_or(Type::Sized(first.size()));
    match (returns, name) {
        (Returns::Bool, _) => Type::Bool,
        (Returns::Int, _) => Type::Int,
        (Returns::Uint, _) => Type::Uint,
        (Returns::Double, _) => Type::Double,
        (Returns::Duration, _) => Type::Duration,
        (Returns::Timestamp, _) => Type::Time,
        (Returns::Text, "join") => Type::Text(joined_size(types)),
        (Returns::Text, "replace") => Type::Text(replaced_size(types, arguments)),
        (Returns::Text, "charAt") => Type::Text(1),
        (Returns::Text, "string") if first.size() == 1 => Type::Text(SCALAR_TEXT_MAX),
        (Returns::Text, _) => Type::Text(first.size()),
        (Returns::Bytes, _) => Type::Bytes(first.size()),
        (Returns::Texts, _) => match constant(arguments, 2) {
            Some(Value::Int(limit @ 0..)) => Type::list(Type::Text(first.size()), limit.unsigned_abs()),
            _ => Type::list(Type::Text(first.size()), first.size()),
        },
        (Returns::First, "or") => types.get(1).map_or_else(|| first.clone(), |other| first.or(other)),
        (Returns::First, _) => first.clone(),
        (Returns::Item, "orValue") => types.get(1).map_or_else(item, |other| item().or(other)),
        (Returns::Item, _) => item(),
        (Returns::OptionalFirst, _) => Type::optional(first.clone()),
        (Returns::OptionalItem, _) => Type::optional(item()),
        (Returns::Scalar, _) => Type::Sized(1),
        (Returns::Collection, _) => Type::Sized(first.size()),
    }
}
