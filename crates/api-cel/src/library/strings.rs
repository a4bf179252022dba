//! Functions on strings. Sizes and indices count code points.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};

use super::texts;
use crate::meter::{Error, Meter, Outcome};
use crate::value::Value::{self, Bool, Bytes, Int, List, String as Text};

pub(super) const FUNCTIONS: &str = "base64.decode base64.encode charAt contains endsWith find findAll indexOf
    join jsonpatch.escapeKey lastIndexOf lowerAscii matches replace reverse size split startsWith strings.quote
    substring trim upperAscii";

pub(super) fn call(meter: &Meter<'_>, name: &str, arguments: &[Value]) -> Outcome {
    Ok(match (name, arguments) {
        ("size", [Text(text)]) => meter.charge(text.len() as u64 / 256).map(|()| Value::count(text.chars().count()))?,
        ("size", [Bytes(bytes)]) => Value::count(bytes.len()),
        ("contains", [Text(text), Text(part)]) => Bool(text.contains(&**part)),
        ("startsWith", [Text(text), Text(part)]) => {
            meter.charge_text(part.len()).map(|()| Bool(text.starts_with(&**part)))?
        }
        ("endsWith", [Text(text), Text(part)]) => {
            meter.charge_text(part.len()).map(|()| Bool(text.ends_with(&**part)))?
        }
        ("matches", [Text(text), Text(pattern)]) => {
            let compiled = meter.regex(pattern)?;
            meter.charge(compiled.search_cost(text.len()))?;
            Bool(compiled.regex.is_match(text))
        }
        ("find", [Text(text), Text(pattern)]) => Value::text(find_all(meter, text, pattern, 1)?.first().unwrap_or(&"")),
        ("findAll", [Text(text), Text(pattern), rest @ ..]) => {
            texts(meter, find_all(meter, text, pattern, limit(rest)?)?.into_iter())?
        }
        ("charAt", [Text(text), Int(at)]) => Value::text(&format!("{:.1}", &text[offset(text, *at)?..])),
        ("indexOf", [Text(text), Text(part)]) => index(text, text.find(&**part)),
        ("indexOf" | "lastIndexOf", [Text(_), Text(part), from @ Int(_)]) if part.is_empty() => from.clone(),
        ("indexOf" | "lastIndexOf", [Text(text), Text(_), Int(from)]) if *from >= text.chars().count() as i64 => {
            Int(-1)
        }
        ("indexOf", [Text(text), Text(part), Int(from)]) => {
            let start = offset(text, *from)?;
            index(text, text[start..].find(&**part).map(|at| start + at))
        }
        ("lastIndexOf", [Text(text), Text(part)]) => index(text, text.rfind(&**part)),
        ("lastIndexOf", [Text(text), Text(part), Int(from)]) => {
            let end = text.floor_char_boundary(offset(text, *from)? + part.len());
            index(text, text[..end].rfind(&**part))
        }
        ("substring", [Text(text), Int(start)]) => Value::text(&text[offset(text, *start)?..]),
        ("substring", [Text(text), Int(start), Int(end)]) => {
            let reversed = || format!("invalid substring range. start: {start}, end: {end}");
            Value::text(text.get(offset(text, *start)?..offset(text, *end)?).ok_or_else(reversed)?)
        }
        ("lowerAscii", [Text(text)]) => Value::text(&text.to_ascii_lowercase()),
        ("upperAscii", [Text(text)]) => Value::text(&text.to_ascii_uppercase()),
        ("trim", [Text(text)]) => Value::text(text.trim()),
        ("reverse", [Text(text)]) => Value::text(&text.chars().rev().collect::<String>()),
        ("replace", [Text(text), Text(from), Text(to), rest @ ..]) => {
            let count = text.matches(&**from).take(limit(rest)?).count();
            meter.charge_text(text.len().saturating_add(count.saturating_mul(to.len() + 2)))?;
            Value::text(&text.replacen(&**from, to, count))
        }
        ("split", [Text(text), Text(separator), rest @ ..]) => split(meter, text, separator, limit(rest)?)?,
        ("join", [List(list)]) => join(meter, &list.items, "")?,
        ("join", [List(list), Text(separator)]) => join(meter, &list.items, separator)?,
        ("strings.quote", [Text(text)]) => Value::text(&quote(text)),
        ("jsonpatch.escapeKey", [Text(text)]) => Value::text(&text.replace('~', "~0").replace('/', "~1")),
        ("base64.encode", [Bytes(bytes)]) => Value::text(&STANDARD.encode(bytes)),
        ("base64.decode", [Text(text)]) => {
            let decoded = STANDARD.decode(&**text).or_else(|_| STANDARD_NO_PAD.decode(&**text));
            Bytes(decoded.map_err(|_| "illegal base64 data")?.into())
        }
        _ => return Err(Error::NoOverload),
    })
}

/// An optional last argument that limits a count. A negative one means no limit.
fn limit(rest: &[Value]) -> Outcome<usize> {
    match rest {
        [] => Ok(usize::MAX),
        [Int(count)] => Ok(usize::try_from(*count).unwrap_or(usize::MAX)),
        _ => Err(Error::NoOverload),
    }
}

/// The byte offset of a code point. The index just past the end is valid.
fn offset(text: &str, index: i64) -> Outcome<usize> {
    let mut offsets = text.char_indices().map(|(at, _)| at).chain([text.len()]);
    let found = usize::try_from(index).ok().and_then(|index| offsets.nth(index));
    found.ok_or_else(|| format!("index out of range: {index}").into())
}

fn index(text: &str, offset: Option<usize>) -> Value {
    offset.map_or(Int(-1), |offset| Value::count(text[..offset].chars().count()))
}

/// The first `limit` matches of a pattern.
fn find_all<'a>(meter: &Meter<'_>, text: &'a str, pattern: &str, limit: usize) -> Outcome<Vec<&'a str>> {
    let compiled = meter.regex(pattern)?;
    let mut matches = compiled.regex.find_iter(text);
    let mut found = Vec::new();
    let mut end = 0;

    while found.len() < limit {
        // Each search may read all the remaining text, even if its match is short.
        meter.charge(compiled.search_cost(text.len() - end))?;
        let Some(next) = matches.next() else { break };
        found.push(next.as_str());
        end = next.end();
    }

    Ok(found)
}

/// Splits a text into at most `limit` parts, of which the last holds the rest. An empty separator splits between
/// characters.
fn split(meter: &Meter<'_>, text: &str, separator: &str, limit: usize) -> Outcome {
    if !separator.is_empty() {
        return texts(meter, text.splitn(limit, separator));
    }

    let part = |(count, (at, letter)): (usize, (usize, char))| {
        if count + 1 == limit { &text[at..] } else { &text[at..at + letter.len_utf8()] }
    };
    texts(meter, text.char_indices().enumerate().take(limit).map(part))
}

fn join(meter: &Meter<'_>, items: &[Value], separator: &str) -> Outcome {
    let mut joined = String::new();
    for (index, item) in items.iter().enumerate() {
        let Text(text) = item else { return Err(Error::NoOverload) };
        meter.charge(1 + (separator.len() + text.len()) as u64 / 10)?;
        joined.push_str(if index == 0 { "" } else { separator });
        joined.push_str(text);
    }

    Ok(Value::text(&joined))
}

/// A string as a CEL literal.
fn quote(text: &str) -> String {
    let mut quoted = String::from('"');
    for letter in text.chars() {
        match "\x07\x08\x0c\n\r\t\x0b\\\"".find(letter) {
            Some(at) => quoted.extend(['\\', char::from(br#"abfnrtv\""#[at])]),
            None => quoted.push(letter),
        }
    }

    quoted + "\""
}
