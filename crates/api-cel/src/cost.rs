//! Upstream's cost formulas. They decide which evaluations exceed the cost limit, and the estimate shares some of them.
//! Spec: <https://kubernetes.io/docs/reference/using-api/cel/#runtime-cost-budget>.
//!
//! They do not always reflect the real work, which [`crate::meter`] limits separately.

use crate::ast::Operator;
use crate::meter::{Meter, Outcome};
use crate::value::Value;

/// The cost of creating a list, a map and a message.
pub(crate) const LIST: u64 = 10;
pub(crate) const MAP: u64 = 30;
pub(crate) const MESSAGE: u64 = 40;

/// The cost of an authorization check: an expression can make two.
pub(crate) const AUTHORIZATION: u64 = 350_000;

const IPV4_BYTES: usize = 4;
const IPV6_BYTES: usize = 16;

pub(crate) fn sum<const N: usize>(costs: [u64; N]) -> u64 {
    costs.into_iter().fold(0, u64::saturating_add)
}

/// Multiplies in floating point, as upstream does, and rounds up.
pub(crate) fn scaled(size: u64, factor: f64) -> u64 {
    (size as f64 * factor).ceil() as u64
}

/// The cost of reading a string of this size.
pub(crate) fn traversal(size: u64) -> u64 {
    scaled(size, 0.1)
}

/// The cost of matching a regular expression.
pub(crate) fn search(text: u64, pattern: u64) -> u64 {
    traversal(sum([text, 1])).saturating_mul(scaled(pattern, 0.25))
}

/// The cost of parsing a label or field selector.
pub(crate) fn selector(size: u64) -> u64 {
    sum([LIST, traversal(size), scaled(scaled(size, 0.5), (LIST + MESSAGE) as f64)])
}

/// The cost of a call that builds a list.
pub(crate) fn list_operation(size: u64, factor: f64) -> u64 {
    sum([scaled(size, factor), 1, LIST])
}

/// The size of a value. Counts at most `limit` code points of a string.
fn size_up_to(value: &Value, limit: usize) -> u64 {
    (match value {
        Value::String(text) if text.len() <= limit => text.chars().count(),
        Value::String(text) => text.chars().take(limit).count(),
        Value::Bytes(bytes) => bytes.len(),
        Value::List(list) => list.items.len(),
        Value::Map(map) => map.entries.len(),
        Value::Optional(inner) => return inner.items.first().map_or(1, |value| size_up_to(value, limit)),
        Value::Ip(address) if address.is_ipv6() => IPV6_BYTES,
        Value::Ip(_) => IPV4_BYTES,
        Value::Cidr(_, bits) => bits.div_ceil(8).into(),
        _ => 1,
    }) as u64
}

fn size(value: &Value) -> u64 {
    size_up_to(value, usize::MAX)
}

/// The cost of a binary operator. A comparison counts the code points of a string only up to the weight of the smaller
/// operand, so that comparing a long string with a short one stays cheap.
pub(crate) fn of_operator(operator: Operator, left: &Value, right: &Value) -> u64 {
    use Operator::{Add, Equal, Greater, GreaterOrEqual, In, Less, LessOrEqual, NotEqual};
    match (operator, left, right) {
        (Equal, Value::Ip(_) | Value::Cidr(..), _) => 1,
        (Equal | NotEqual, ..)
        | (Less | LessOrEqual | Greater | GreaterOrEqual, Value::String(_) | Value::Bytes(_), _) => {
            let limit = usize::try_from(left.weight().min(right.weight())).unwrap_or(usize::MAX);
            traversal(size_up_to(left, limit).min(size_up_to(right, limit)))
        }
        (Add, Value::String(_) | Value::Bytes(_), _) => traversal(size(left) + size(right)),
        (In, _, Value::List(_)) => size(right),
        _ => 1,
    }
}

/// The cost of a call that has returned `result`, or has failed. The receiver is the first argument.
///
/// The factors are upstream's.
pub(crate) fn of_call(meter: &Meter<'_>, name: &str, arguments: &[Value], result: Option<&Value>) -> Outcome<u64> {
    let returned = || result.map_or(1, size);
    let parsing = |other: &Value| if let Value::String(_) = other { traversal(size(other)) } else { 0 };
    Ok(match (name, arguments) {
        ("or" | "orValue", _) => 0,
        ("startsWith" | "endsWith" | "strings.quote" | "format" | "lowerAscii" | "upperAscii", [text, ..])
        | ("substring" | "trim" | "jsonpatch.escapeKey" | "url" | "cidr" | "isIP" | "isCIDR", [text, ..])
        | ("quantity" | "isQuantity" | "semver" | "isSemver", [text, ..])
        | ("bytes" | "ip", [text @ Value::String(_)])
        | ("string", [text @ Value::Bytes(_)]) => traversal(size(text)),
        ("replace" | "split" | "ip.isCanonical", [text, ..]) => scaled(size(text), 0.2),
        ("join", _) => scaled(returned(), 0.2),
        ("contains", [text, part]) => traversal(size(text)).saturating_mul(traversal(size(part))),
        ("matches" | "find" | "findAll", [text, pattern, ..]) => search(size(text), size(pattern)),
        ("validate", [Value::Format(format), text]) => search(size(text), format.pattern_size),
        ("isSorted" | "sum" | "min" | "max" | "indexOf" | "lastIndexOf", [receiver, ..]) => {
            meter.charge(receiver.weight() / 128)?;
            deep_traversal(receiver)
        }
        ("sets.contains" | "sets.intersects", [left, right]) => 1 + size(left) * size(right),
        ("sets.equivalent", [left, right]) => 1 + 2 * size(left) * size(right),
        ("slice" | "lists.range" | "reverse", _) => list_operation(returned(), 1.0),
        ("flatten", [list]) => list_operation(size(list), 1.0),
        ("flatten", [list, Value::Int(levels)]) => list_operation(size(list), *levels as f64),
        ("sort" | "distinct", [Value::List(list)]) => of_sort(list.items.len(), list.items.first()),
        ("containsIP", [range, other]) => traversal(2 * size(range)) + parsing(other),
        ("containsCIDR", [range, other]) => traversal(2 * size(range)) + traversal(size(range)) + 1 + parsing(other),
        ("check", _) => AUTHORIZATION,
        ("fieldSelector" | "labelSelector", [_, text]) => selector(size(text)),
        _ => 1,
    })
}

/// The cost of comparing `count` values like `first` with each other.
pub(crate) fn of_sort(count: usize, first: Option<&Value>) -> u64 {
    let factor = if let Some(Value::String(_) | Value::Bytes(_)) = first { 2.1 } else { 2.0 };
    sum([((count * count) as f64 * factor) as u64, 1, LIST])
}

/// The cost of reading a value with all its items. Unlike [`traversal`], it counts bytes and rounds down.
fn deep_traversal(value: &Value) -> u64 {
    match value {
        Value::String(_) | Value::Bytes(_) => (value.text_len() as f64 * 0.1) as u64,
        Value::List(list) => list.items.iter().map(deep_traversal).sum(),
        Value::Map(map) => map.entries.iter().map(|(key, value)| deep_traversal(key) + deep_traversal(value)).sum(),
        _ => 1,
    }
}
