//! Resolves YAML 1.1 scalars to JSON values. As upstream, base 60 numbers are not supported and timestamps are strings.

use std::borrow::Cow;

use api_json::{Number, Value};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// The text of a scalar, borrowed unless it was escaped or folded.
pub(super) type Text<'t> = Cow<'t, str>;

/// One scalar.
pub(super) struct Scalar<'t> {
    pub(super) text: Text<'t>,
    /// Whether the scalar is neither quoted nor a block.
    pub(super) plain: bool,
    /// The tag: a short name such as `int`, `str` or `binary` for standard tags, otherwise as written.
    pub(super) tag: Option<String>,
}

impl Scalar<'_> {
    /// Returns whether this is one of the single-letter booleans.
    pub(super) fn is_letter(&self) -> bool {
        self.plain && self.tag.is_none() && matches!(&*self.text, "y" | "Y" | "n" | "N")
    }

    /// Returns whether this is the merge key `<<`.
    pub(super) fn is_merge(&self) -> bool {
        self.text == "<<" && (self.plain && self.tag.is_none() || self.tag.as_deref() == Some("merge"))
    }

    /// Converts the scalar to JSON.
    pub(super) fn value(&self) -> Result<Value, String> {
        let text = &*self.text;
        let mismatch = |found: &str, tag: &str| format!("cannot decode !!{found} `{text}` as a !!{tag}");
        match self.tag.as_deref() {
            None if self.plain => json(resolve(text)),
            None | Some("str" | "timestamp") => Ok(text.into()),
            Some("binary") => {
                let decoded = STANDARD.decode(text.replace(['\n', '\r'], ""));
                let bytes = decoded.map_err(|_| "!!binary value contains invalid base64 data".to_owned())?;
                Ok(String::from_utf8_lossy(&bytes).into_owned().into())
            }
            Some(tag @ ("null" | "bool" | "int" | "float")) => match resolve(text) {
                resolved if resolved.tag() == tag || (resolved.tag(), tag) == ("int", "float") => json(resolved),
                resolved => Err(mismatch(resolved.tag(), tag)),
            },
            Some(_) => Ok(text.into()),
        }
    }
}

/// The resolved value of a plain scalar.
#[derive(Clone, Debug, PartialEq)]
enum Resolved<'t> {
    Null,
    Bool(bool),
    Int(Number),
    Float(f64),
    Text(&'t str),
}

impl Resolved<'_> {
    const fn tag(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Bool(_) => "bool",
            Self::Int(_) => "int",
            Self::Float(_) => "float",
            Self::Text(_) => "str",
        }
    }
}

/// Infers the type of an unquoted scalar by the rules of YAML 1.1, in which `yes` and `off` are booleans.
fn resolve(text: &str) -> Resolved<'_> {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => Resolved::Null,
        "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => Resolved::Bool(true),
        "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => Resolved::Bool(false),
        ".nan" | ".NaN" | ".NAN" => Resolved::Float(f64::NAN),
        ".inf" | ".Inf" | ".INF" | "+.inf" | "+.Inf" | "+.INF" => Resolved::Float(f64::INFINITY),
        "-.inf" | "-.Inf" | "-.INF" => Resolved::Float(f64::NEG_INFINITY),
        _ if text.starts_with(|c: char| c.is_ascii_digit() || matches!(c, '+' | '-' | '.')) => {
            let plain = text.replace('_', "");
            let number = integer(&plain).map(Resolved::Int);
            number.or_else(|| float(&plain).map(Resolved::Float)).unwrap_or(Resolved::Text(text))
        }
        _ => Resolved::Text(text),
    }
}

/// Parses an integer with Go's syntax: the prefixes `0x`, `0o` and `0b`, or a leading `0` for octal.
fn integer(text: &str) -> Option<Number> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (digits, base) = match unsigned.as_bytes() {
        [b'0', b'x' | b'X', ..] => (&unsigned[2..], 16),
        [b'0', b'o' | b'O', ..] => (&unsigned[2..], 8),
        [b'0', b'b' | b'B', ..] => (&unsigned[2..], 2),
        [b'0', _, ..] => (&unsigned[1..], 8),
        _ => (unsigned, 10),
    };

    // Reject a second sign.
    if !digits.starts_with(|c: char| c.is_ascii_alphanumeric()) {
        return None;
    }

    if text.starts_with('-') {
        return i64::from_str_radix(&format!("-{digits}"), base).ok().map(Number::from);
    }

    let number = u64::from_str_radix(digits, base).ok()?;
    (!text.starts_with('+') || i64::try_from(number).is_ok()).then(|| number.into())
}

fn float(text: &str) -> Option<f64> {
    let is_numeric = text.bytes().all(|byte| byte.is_ascii_digit() || b"+-.eE".contains(&byte));
    text.parse().ok().filter(|number: &f64| is_numeric && number.is_finite())
}

/// Converts to JSON. Whole floats become integers, because Go writes them without a decimal point.
fn json(resolved: Resolved<'_>) -> Result<Value, String> {
    /// Above this value, a float cannot represent every integer.
    const WHOLE_MAX: f64 = 9_007_199_254_740_992.0;
    Ok(match resolved {
        Resolved::Null => Value::Null,
        Resolved::Bool(value) => value.into(),
        Resolved::Int(number) => number.into(),
        Resolved::Float(number) if number.fract() == 0.0 && number.abs() <= WHOLE_MAX => (number as i64).into(),
        Resolved::Float(number) => {
            Number::from_f64(number).map(Value::Number).ok_or_else(|| format!("json: unsupported value: {number}"))?
        }
        Resolved::Text(text) => text.into(),
    })
}
