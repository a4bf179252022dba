//! `'%s has %d'.format([name, count])`, in version 2 of the strings library, which prints numbers for the locale en-US.
//! Spec: <https://pkg.go.dev/github.com/google/cel-go/ext#Strings>.

use std::fmt::Write;

use super::convert::to_text;
use crate::compare::{double, integer};
use crate::meter::{Error, Meter, Outcome};
use crate::value::Value;

pub(super) const FUNCTIONS: &str = "format";

/// Digits after the decimal point.
const PRECISION_MAX: usize = 100;

/// Units of work for printing a number with a fixed precision, which can have 400 digits.
const FIXED_POINT_COST: u64 = 100;

/// `%.2f`, for example. The verb of `%%` is `%`.
pub(crate) struct Clause {
    pub(crate) verb: char,
    precision: usize,
}

/// Consumes the text before the next clause, and that clause if there is one.
pub(crate) fn next_clause<'a>(rest: &mut &'a str) -> Result<(&'a str, Option<Clause>), String> {
    let Some((literal, mut clause)) = rest.split_once('%') else { return Ok((std::mem::take(rest), None)) };

    let invalid = "could not parse formatting clause";
    let mut precision = None;
    if let Some(digits) = clause.strip_prefix('.') {
        clause = digits.trim_start_matches(|digit: char| digit.is_ascii_digit());
        let number = digits[..digits.len() - clause.len()].parse().ok().filter(|number| *number <= PRECISION_MAX);
        let why = || format!("{invalid}: error while parsing precision: it must be between 0 and {PRECISION_MAX}");
        precision = Some(number.ok_or_else(why)?);
    }

    let verb = clause.chars().next().ok_or("unexpected end of string")?;
    if !"sdfebxXo".contains(verb) && (verb, precision) != ('%', None) {
        return Err(format!("{invalid}: unrecognized formatting clause \"{verb}\""));
    }

    *rest = &clause[1..];
    Ok((literal, Some(Clause { verb, precision: precision.unwrap_or(6) })))
}

/// Checks that a verb can print values of the type with this name.
pub(crate) fn check_type(verb: char, name: &str) -> Result<(), String> {
    let (allowed, rule) = match verb {
        'd' => ("int uint", "decimal clause can only be used on integers"),
        'f' => ("double string", "fixed-point clause can only be used on doubles"),
        'e' => ("double string", "scientific clause can only be used on doubles"),
        'b' => ("int uint bool", "only integers and bools can be formatted as binary"),
        'o' => ("int uint", "octal clause can only be used on integers"),
        'x' | 'X' => ("int uint string bytes", "only integers, byte buffers, and strings can be formatted as hex"),
        _ => (
            "string bool bytes int uint double map list type null_type google.protobuf.Duration google.protobuf.Timestamp",
            "string clause can only be used on strings, bools, bytes, ints, doubles, maps, lists, types, durations, and timestamps",
        ),
    };

    if allowed.split(' ').any(|type_name| type_name == name) {
        Ok(())
    } else {
        Err(format!("error during formatting: {rule}, was given {name}"))
    }
}

/// Implements `template.format(values)`.
pub(super) fn call(meter: &Meter<'_>, _: &str, arguments: &[Value]) -> Outcome {
    let [Value::String(template), Value::List(values)] = arguments else { return Err(Error::NoOverload) };

    let mut rest = &**template;
    let mut count = 0;
    let mut out = String::new();

    loop {
        let (literal, clause) = next_clause(&mut rest)?;
        out.push_str(literal);
        match clause {
            None => return Ok(Value::text(&out)),
            Some(Clause { verb: '%', .. }) => out.push('%'),
            Some(clause) => {
                let value = values.items.get(count).ok_or_else(|| format!("index {count} out of range"))?;
                meter.charge(2 + value.weight() / 4)?;
                out.push_str(&clause.print(meter, value)?);
                count += 1;
            }
        }
    }
}

impl Clause {
    /// Formats one value according to this clause.
    fn print(&self, meter: &Meter<'_>, value: &Value) -> Outcome<String> {
        let hex = |bytes: &[u8]| {
            let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
            digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
        };

        // Upstream rejects an integer in place of a double. Stored expressions may rely on it here.
        if !matches!((self.verb, integer(value)), ('f' | 'e', Some(_))) {
            check_type(self.verb, value.type_name())?;
        }

        let text: String = match (self.verb, value) {
            ('s', Value::String(_) | Value::Bytes(_) | Value::Double(_) | Value::Duration(_) | Value::Timestamp(_)) => {
                to_text(value)?
            }
            ('s', _) => print_element(meter, value)?,
            ('f' | 'e', _) => meter.charge(FIXED_POINT_COST).and_then(|()| self.print_double(value))?,
            ('b', Value::Bool(is)) => u8::from(*is).to_string(),
            (_, Value::String(text)) => hex(text.as_bytes()),
            (_, Value::Bytes(bytes)) => hex(bytes),
            _ => {
                let number = integer(value).ok_or(Error::NoOverload)?;
                let sign = if number < 0 { "-" } else { "" };
                let magnitude = number.unsigned_abs();
                match self.verb {
                    'd' => number.to_string(),
                    'b' => format!("{sign}{magnitude:b}"),
                    'o' => format!("{sign}{magnitude:o}"),
                    _ => format!("{sign}{magnitude:x}"),
                }
            }
        };

        Ok(if self.verb == 'X' { text.to_ascii_uppercase() } else { text })
    }

    /// Formats a number for `%f` or `%e`.
    fn print_double(&self, value: &Value) -> Outcome<String> {
        let number = match value {
            Value::String(text) if matches!(&**text, "NaN" | "Infinity" | "-Infinity") => text.parse().ok(),
            other => double(other),
        };
        let number: f64 = number.ok_or("error during formatting: this clause can only be used on doubles")?;

        let sign = if number < 0.0 { "-" } else { "" };
        let magnitude = number.abs();
        let precision = self.precision;
        let digits = match self.verb {
            _ if number.is_nan() => "NaN".to_owned(),
            _ if number.is_infinite() => "∞".to_owned(),
            'f' => with_thousands_separators(&format!("{magnitude:.precision$}")),
            _ => with_superscript(&format!("{magnitude:.6e}")),
        };

        // Upstream uses the precision of `%e` as a width.
        let width = if self.verb == 'e' { precision } else { 0 };
        Ok(format!("{:>width$}", format!("{sign}{digits}")))
    }
}

fn with_thousands_separators(digits: &str) -> String {
    let point = digits.find('.').unwrap_or(digits.len());
    let mut out = String::new();
    for (at, digit) in digits.char_indices() {
        if at > 0 && at < point && (point - at).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

/// Turns `1.5e-3` into `1.5×10⁻⁰³`.
fn with_superscript(scientific: &str) -> String {
    let (digits, power) = scientific.split_once('e').unwrap_or((scientific, ""));
    let (sign, power) = power.strip_prefix('-').map_or(("", power), |power| ("⁻", power));
    let raise = |digit: char| "⁰¹²³⁴⁵⁶⁷⁸⁹".chars().nth(digit.to_digit(10)? as usize);
    format!("{digits}×10{sign}{}", format!("{power:0>2}").chars().filter_map(raise).collect::<String>())
}

/// Prints a value as it appears inside a list or map: about as a CEL literal.
fn print_element(meter: &Meter<'_>, value: &Value) -> Outcome<String> {
    let text = match value {
        Value::List(list) => {
            let items = list.items.iter().map(|item| print_element(meter, item));
            format!("[{}]", items.collect::<Outcome<Vec<_>>>()?.join(", "))
        }
        Value::Map(map) => {
            let mut entries = Vec::new();
            for (key, value) in &map.entries {
                entries.push((print_element(meter, key)?, print_element(meter, value)?));
            }
            entries.sort();
            format!("{{{}}}", entries.into_iter().map(|(key, value)| key + ":" + &value).collect::<Vec<_>>().join(", "))
        }
        other => print_scalar(other)?,
    };

    // Each level copies the text of its elements.
    meter.charge(1 + text.len() as u64 / 16).map(|()| text)
}

fn print_scalar(value: &Value) -> Outcome<String> {
    check_type('s', value.type_name())?;
    Ok(match value {
        Value::Null => "null".to_owned(),
        Value::Type(name) => (*name).to_owned(),
        Value::Double(number) if number.is_finite() => format!("{number:.6}"),
        Value::String(_) | Value::Double(_) => quote(&to_text(value)?),
        Value::Bytes(_) => format!("b{}", quote(&to_text(value)?)),
        Value::Duration(_) => format!("duration(\"{}\")", to_text(value)?),
        Value::Timestamp(_) => format!("timestamp(\"{}\")", to_text(value)?),
        _ => to_text(value)?,
    })
}

/// Go's `%q`.
fn quote(text: &str) -> String {
    let mut quoted = String::from('"');
    for letter in text.chars() {
        let is_printable = letter == ' ' || !(letter.is_control() || letter.is_whitespace());
        match "\x07\x08\x0c\n\r\t\x0b\\\"".find(letter) {
            Some(at) => quoted.extend(['\\', char::from(br#"abfnrtv\""#[at])]),
            None if is_printable => quoted.push(letter),
            None if letter.is_ascii() => _ = write!(quoted, "\\x{:02x}", u32::from(letter)),
            None => _ = write!(quoted, "\\u{:04x}", u32::from(letter)),
        }
    }

    quoted + "\""
}
