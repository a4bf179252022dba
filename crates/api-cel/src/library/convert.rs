//! Type conversions.

use crate::meter::{Error, Meter, Outcome};
use crate::value::Value::{self, Bool, Bytes, Double, Int, String as Text, Uint};

pub(super) const FUNCTIONS: &str = "bool bytes double dyn int string type uint";

pub(super) fn call(_: &Meter<'_>, name: &str, arguments: &[Value]) -> Outcome {
    let [value] = arguments else { return Err(Error::NoOverload) };
    let failed = || format!("type conversion error from '{}' to '{name}'", value.type_name());
    Ok(match (name, value) {
        ("type", _) => Value::Type(value.type_name()),
        _ if name == "dyn" || name == value.type_name() => value.clone(),
        ("bool", Text(text)) => match &**text {
            "1" | "t" | "T" | "true" | "TRUE" | "True" => Bool(true),
            "0" | "f" | "F" | "false" | "FALSE" | "False" => Bool(false),
            _ => return Err(failed().into()),
        },
        ("int", Uint(number)) => Int((*number).try_into().map_err(|_| "integer overflow")?),
        ("int", Double(number)) if number.abs() < i64::MAX as f64 => Int(*number as i64),
        ("int", Double(_)) => return Err("integer overflow".into()),
        ("int", Text(text)) => Int(text.parse().map_err(|_| failed())?),
        ("int", Value::Timestamp(time)) => Int(time.seconds),
        ("int", Value::Duration(nanos)) => Int(*nanos),
        ("uint", Int(number)) => Uint((*number).try_into().map_err(|_| "unsigned integer overflow")?),
        ("uint", Double(number)) if (0.0..u64::MAX as f64).contains(number) => Uint(*number as u64),
        ("uint", Double(_)) => return Err("unsigned integer overflow".into()),
        ("uint", Text(text)) => Uint(text.parse().ok().filter(|_| !text.starts_with('+')).ok_or_else(failed)?),
        ("double", Int(number)) => Double(*number as f64),
        ("double", Uint(number)) => Double(*number as f64),
        ("double", Text(text)) => {
            // Rust parses a number that is too large as infinity. Only `inf` and `infinity` may give that.
            let overflows = |number: &f64| number.is_infinite() && !text.contains(['i', 'I']);
            Double(text.parse().ok().filter(|number| !overflows(number)).ok_or_else(failed)?)
        }
        ("bytes", Text(text)) => Bytes(text.as_bytes().into()),
        ("string", _) => Value::text(&to_text(value)?),
        _ => return Err(Error::NoOverload),
    })
}

/// What `string(value)` returns.
pub(super) fn to_text(value: &Value) -> Outcome<String> {
    Ok(match value {
        Bool(is) => is.to_string(),
        Int(number) => number.to_string(),
        Uint(number) => number.to_string(),
        Double(number) => double(*number),
        Text(text) => text.to_string(),
        Bytes(bytes) => str::from_utf8(bytes).map_err(|_| "invalid UTF-8 in bytes, cannot convert to string")?.into(),
        Value::Duration(nanos) => format!("{}s", *nanos as f64 / 1e9),
        Value::Timestamp(time) => time.to_string(),
        Value::Ip(address) => address.to_string(),
        Value::Cidr(address, bits) => format!("{address}/{bits}"),
        _ => return Err(Error::NoOverload),
    })
}

/// A number as Go's `%g` prints it.
fn double(number: f64) -> String {
    match number {
        f64::INFINITY => "+Inf".to_owned(),
        f64::NEG_INFINITY => "-Inf".to_owned(),
        _ if number == 0.0 || number.is_nan() || (1e-4..1e6).contains(&number.abs()) => number.to_string(),
        _ => with_go_exponent(&format!("{number:e}")),
    }
}

/// Go prints an exponent with a sign and at least two digits.
fn with_go_exponent(scientific: &str) -> String {
    let parts = scientific.split_once('e').and_then(|(digits, power)| Some((digits, power.parse::<i32>().ok()?)));
    parts.map_or_else(|| scientific.to_owned(), |(digits, power)| format!("{digits}e{power:+03}"))
}
