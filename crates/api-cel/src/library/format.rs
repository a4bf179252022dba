//! `'%s has %d'.format([name, count])`. Spec: <https://pkg.go.dev/github.com/google/cel-go/ext#Strings>.

use std::fmt::Write;

use super::convert::{to_text, with_go_exponent};
use super::strings::quote;
use super::{Declarations, Returns};
use crate::compare::{double, integer};
use crate::meter::{Error, Meter, Outcome};
use crate::value::Value;

pub(super) const FUNCTIONS: Declarations = &[(Returns::Text, &["format"])];

/// Digits after the decimal point.
const PRECISION_MAX: usize = 100;

/// Cost units for printing a number with a fixed precision, which can have 400 digits.
const FIXED_POINT_COST: u64 = 100;

pub(super) fn call(meter: &Meter<'_>, _: &str, arguments: &[Value]) -> Outcome {
    let [Value::String(template), Value::List(values)] = arguments else { return Err(Error::NoOverload) };
    let (mut rest, mut values, mut out) = (&**template, values.items.iter(), String::new());
    while let Some((literal, clause)) = rest.split_once('%') {
        out.push_str(literal);
        if let Some(after) = clause.strip_prefix('%') {
            out.push('%');
            rest = after;
            continue;
        }
        let (precision, clause) = precision(clause)?;
        let mut after = clause.chars();
        let verb = after.next().ok_or("unexpected end of string")?;
        let value = values.next().ok_or("too few arguments for the format string")?;
        meter.charge(2 + value.weight() / 4 + if matches!(verb, 'f' | 'e') { FIXED_POINT_COST } else { 0 })?;
        write_clause(&mut out, verb, precision, value).map_err(|error| match error {
            Error::NoOverload => format!("formatting clause %{verb} cannot be used on {}", value.type_name()).into(),
            other => other,
        })?;
        rest = after.as_str();
    }
    Ok(Value::text(&(out + rest)))
}

fn precision(clause: &str) -> Outcome<(usize, &str)> {
    let Some(clause) = clause.strip_prefix('.') else { return Ok((6, clause)) };
    let (digits, rest) = clause.split_at(clause.bytes().take_while(u8::is_ascii_digit).count());
    let precision = digits.parse().ok().filter(|precision| *precision <= PRECISION_MAX);
    Ok((precision.ok_or_else(|| format!("precision must be between 0 and {PRECISION_MAX}"))?, rest))
}

fn write_clause(out: &mut String, verb: char, precision: usize, value: &Value) -> Outcome<()> {
    let hex = |bytes: &[u8]| {
        let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
        digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
    };
    let text: String = match (verb, value) {
        ('s', _) => return write_value(out, value, false),
        ('f', _) => format!("{:.precision$}", double(value).ok_or(Error::NoOverload)?),
        ('e', _) => with_go_exponent(&format!("{:.precision$e}", double(value).ok_or(Error::NoOverload)?)),
        ('b', Value::Bool(is)) => u8::from(*is).to_string(),
        ('x' | 'X', Value::String(text)) => hex(text.as_bytes()),
        ('x' | 'X', Value::Bytes(bytes)) => hex(bytes),
        _ => {
            let number = integer(value).ok_or(Error::NoOverload)?;
            let (sign, magnitude) = (if number < 0 { "-" } else { "" }, number.unsigned_abs());
            match verb {
                'd' => number.to_string(),
                'b' => format!("{sign}{magnitude:b}"),
                'o' => format!("{sign}{magnitude:o}"),
                'x' | 'X' => format!("{sign}{magnitude:x}"),
                _ => return Err(Error::NoOverload),
            }
        }
    };
    out.push_str(&if verb == 'X' { text.to_ascii_uppercase() } else { text });
    Ok(())
}

/// `%s`. Strings are quoted inside a list or map.
fn write_value(out: &mut String, value: &Value, is_nested: bool) -> Outcome<()> {
    match value {
        Value::Null => out.push_str("null"),
        Value::Type(name) => out.push_str(name),
        Value::String(text) if is_nested => out.push_str(&quote(text)),
        Value::Bytes(_) if is_nested => _ = write!(out, "b{}", quote(&to_text(value)?)),
        Value::List(list) => {
            out.push('[');
            for (index, item) in list.items.iter().enumerate() {
                out.push_str(if index == 0 { "" } else { ", " });
                write_value(out, item, true)?;
            }
            out.push(']');
        }
        Value::Map(map) => {
            out.push('{');
            for (index, (key, value)) in map.entries.iter().enumerate() {
                out.push_str(if index == 0 { "" } else { ", " });
                write_value(out, key, true)?;
                out.push(':');
                write_value(out, value, true)?;
            }
            out.push('}');
        }
        _ => out.push_str(&to_text(value)?),
    }
    Ok(())
}
