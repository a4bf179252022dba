//! The functions that expressions can call: CEL's standard ones and the libraries that Kubernetes adds.
//! Spec: <https://kubernetes.io/docs/reference/using-api/cel/#cel-options-language-features-and-libraries>.
//!
//! To add a function, list it in its module's `FUNCTIONS`, handle it in that module's `call`, and give it a signature in
//! `check/overloads.rs`. [`call`] charges for reading the text arguments once. A function must charge for any other work and for
//! the memory of its result before it does that work.
//!
//! Functions without a signature, such as `math.abs`, are not part of Kubernetes. Only stored expressions can call them.

mod convert;
pub(crate) mod format;
mod lists;
mod math;
mod named_formats;
mod net;
mod quantity;
mod semver;
mod strings;
mod time;
mod timestamp;
mod url;

use std::collections::BTreeMap;
use std::sync::LazyLock;

pub(crate) use lists::sort_by_key;
pub(crate) use named_formats::NamedFormat;
pub(crate) use quantity::Quantity;
pub(crate) use semver::Semver;
pub(crate) use time::{parse_duration, parse_schema_duration};
pub(crate) use timestamp::Timestamp;
pub(crate) use url::Url;

use crate::authorizer;
use crate::meter::{Error, Meter, Outcome, within_depth};
use crate::value::Value;

/// Functions that do not read all of their text arguments. They charge for what they do read.
const CHEAP: &[&str] =
    &["dyn", "endsWith", "matches", "optional.of", "optional.ofNonZeroValue", "orValue", "size", "startsWith", "type"];

/// Runs a function of one module. Returns [`Error::NoOverload`] if the arguments do not fit.
type Implementation = fn(&Meter<'_>, &str, &[Value]) -> Outcome;

/// The names of the functions of each module, separated by spaces.
const MODULES: &[(&str, Implementation)] = &[
    (strings::FUNCTIONS, strings::call),
    (lists::FUNCTIONS, lists::call),
    (convert::FUNCTIONS, convert::call),
    (format::FUNCTIONS, format::call),
    (time::FUNCTIONS, time::call),
    (math::FUNCTIONS, math::call),
    (quantity::FUNCTIONS, quantity::call),
    (semver::FUNCTIONS, semver::call),
    (net::FUNCTIONS, net::call),
    (url::FUNCTIONS, url::call),
    (named_formats::FUNCTIONS, named_formats::call),
    (authorizer::FUNCTIONS, authorizer::call),
];

/// All overloads of one name.
pub(crate) struct Function {
    implementations: Vec<Implementation>,
    is_cheap: bool,
}

pub(crate) static FUNCTIONS: LazyLock<BTreeMap<&str, Function>> = LazyLock::new(|| {
    let mut all = BTreeMap::new();
    for (names, implementation) in MODULES {
        for name in names.split_whitespace() {
            let new = Function { implementations: Vec::new(), is_cheap: CHEAP.contains(&name) };
            all.entry(name).or_insert(new).implementations.push(*implementation);
        }
    }
    all
});

pub(crate) fn find(name: &str) -> Option<&'static Function> {
    FUNCTIONS.get(name)
}

/// Tries each implementation of a function until one accepts the arguments. `function` is `None` for an unknown name.
pub(crate) fn call(meter: &Meter<'_>, name: &str, function: Option<&Function>, arguments: &[Value]) -> Outcome {
    let function = function.ok_or_else(|| format!("undeclared reference to '{name:.100}'"))?;
    if !function.is_cheap {
        meter.charge_text(arguments.iter().map(Value::text_len).sum())?;
    }

    for implementation in &function.implementations {
        match implementation(meter, name, arguments) {
            Err(Error::NoOverload) => {}
            outcome => return within_depth(outcome?),
        }
    }

    Err(format!("no such overload: {name}").into())
}

/// Collects strings into a list, and charges for each before it is copied.
fn texts<'a>(meter: &Meter<'_>, parts: impl Iterator<Item = &'a str>) -> Outcome {
    let copy = |part: &str| meter.charge(2 + part.len() as u64 / 10).map(|()| Value::text(part));
    meter.charge(2)?;
    Ok(Value::list(parts.map(copy).collect::<Outcome<_>>()?))
}

/// The result of `isLessThan`, `isGreaterThan` or `compareTo`.
fn comparison(name: &str, order: std::cmp::Ordering) -> Outcome {
    match name {
        "isLessThan" => Ok(Value::Bool(order.is_lt())),
        "isGreaterThan" => Ok(Value::Bool(order.is_gt())),
        "compareTo" => Ok(Value::Int(order as i64)),
        _ => Err(Error::NoOverload),
    }
}
