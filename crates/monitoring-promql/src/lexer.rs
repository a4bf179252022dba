//! The PromQL lexer.

use crate::QueryError;

/// A token.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Token {
    /// An identifier or keyword. Colons appear in the names of recording rules.
    Word(String),
    Number(f64),
    /// A duration in milliseconds.
    Duration(i64),
    Text(String),
    /// An operator or a bracket.
    Sign(&'static str),
}

/// Longer symbols come first.
const SIGNS: &[&str] = &[
    "==", "!=", ">=", "<=", "=~", "!~", "(", ")", "{", "}", "[", "]", ",", ":", "+", "-", "*", "/", "%", "^", ">", "<",
    "=", "@",
];

/// Units of durations, in milliseconds; `ms` before `m`.
const UNITS: &[(&str, i64)] = &[
    ("ms", 1),
    ("s", 1000),
    ("m", 60_000),
    ("h", 3_600_000),
    ("d", 86_400_000),
    ("w", 604_800_000),
    ("y", 31_536_000_000),
];

/// Splits a query into tokens, each with its position starting at 1.
pub(crate) fn tokens(query: &str) -> Result<Vec<(usize, Token)>, QueryError> {
    let mut tokens = Vec::new();
    let mut rest = query;
    loop {
        rest = rest.trim_start();
        if rest.starts_with('#') {
            rest = rest.split_once('\n').map_or("", |(_, next)| next);
            continue;
        }

        let Some(first) = rest.chars().next() else { return Ok(tokens) };
        let at = query.len() - rest.len() + 1;
        let parse_error = |why: String| QueryError::Parse(format!("{at}: parse error: {why}"));
        let (token, length) = match first {
            '"' | '\'' | '`' => {
                text(rest).ok_or_else(|| parse_error("unterminated quoted string or unknown escape".to_owned()))?
            }
            // A lone colon belongs to a subquery.
            'a'..='z' | 'A'..='Z' | '_' => word(rest),
            ':' if rest[1..].starts_with(|next: char| next.is_ascii_alphabetic() || next == '_') => word(rest),
            '0'..='9' | '.' => number(rest).ok_or_else(|| parse_error("bad number or duration syntax".to_owned()))?,
            other => {
                let sign = SIGNS.iter().find(|sign| rest.starts_with(**sign));
                let sign = sign.ok_or_else(|| parse_error(format!("unexpected character: {other:?}")))?;
                (Token::Sign(sign), sign.len())
            }
        };

        tokens.push((at, token));
        rest = &rest[length..];
    }
}

/// Returns the word at the start of `text`, and its length. `Inf` and `NaN` are numbers.
fn word(text: &str) -> (Token, usize) {
    let is_other = |character: char| !character.is_ascii_alphanumeric() && character != '_' && character != ':';
    let length = text.find(is_other).unwrap_or(text.len());
    let word = &text[..length];
    match word.to_ascii_lowercase().as_str() {
        "inf" => (Token::Number(f64::INFINITY), length),
        "nan" => (Token::Number(f64::NAN), length),
        _ => (Token::Word(word.to_owned()), length),
    }
}

/// Parses a number such as `1.5e3` or `0x1f`, or a duration such as `1h30m`. Returns the token and its length, or
/// `None` if it is malformed.
fn number(text: &str) -> Option<(Token, usize)> {
    if let Some(digits) = text.strip_prefix("0x") {
        let length = digits.find(|character: char| !character.is_ascii_hexdigit()).unwrap_or(digits.len());
        return Some((Token::Number(u64::from_str_radix(&digits[..length], 16).ok()? as f64), length + 2));
    }

    let mut rest = text;
    let mut millis = 0_i64;
    // Try a duration first: any number of integers, each with a unit.
    while let Some(digits) = rest.find(|character: char| !character.is_ascii_digit()).filter(|length| *length > 0) {
        let (count, after) = rest.split_at(digits);
        let Some((unit, size)) = UNITS.iter().find(|(unit, _)| after.starts_with(unit)) else { break };
        millis = millis.checked_add(count.parse::<i64>().ok()?.checked_mul(*size)?)?;
        rest = &after[unit.len()..];
    }

    let length = text.len() - rest.len();
    if length > 0 {
        let ends = !rest.starts_with(|next: char| next.is_ascii_alphanumeric() || next == '_');
        return ends.then_some((Token::Duration(millis), length));
    }

    // Otherwise it is a decimal number. A sign belongs to it only as part of an exponent.
    let mut before = ' ';
    let mut is_part = |character: char| {
        let signed = (character == '+' || character == '-') && before.eq_ignore_ascii_case(&'e');
        before = character;
        character.is_ascii_alphanumeric() || character == '.' || signed
    };
    let length = text.find(|character: char| !is_part(character)).unwrap_or(text.len());
    Some((Token::Number(text[..length].parse().ok()?), length))
}

/// Lexes a quoted string with Go's escapes (except numeric ones), or a raw string in backticks.
fn text(from: &str) -> Option<(Token, usize)> {
    let mut chars = from.char_indices();
    let (_, quote) = chars.next()?;
    let mut text = String::new();
    while let Some((at, character)) = chars.next() {
        match character {
            _ if character == quote => return Some((Token::Text(text), at + 1)),
            '\\' if quote != '`' => text.push(match chars.next()?.1 {
                'n' => '\n',
                't' => '\t',
                'r' => '\r',
                same @ ('"' | '\'' | '\\') => same,
                _ => return None,
            }),
            other => text.push(other),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokenizes_queries() {
        let check = |query: &str, expect: &str| {
            let show = |(_, token): &(usize, Token)| match token {
                Token::Word(word) => word.clone(),
                Token::Number(number) => format!("{number}"),
                Token::Duration(millis) => format!("{millis}ms"),
                Token::Text(text) => format!("{text:?}"),
                Token::Sign(sign) => (*sign).to_owned(),
            };
            let found = tokens(query).map(|all| all.iter().map(show).collect::<Vec<_>>().join(" "));
            assert_eq!(found.unwrap_or_else(|error| error.to_string()), expect, "{query}");
        };
        check("a:b_c{d!=\"e\\\"\"}[1h30m:5m]", "a:b_c { d != \"e\\\"\" } [ 5400000ms : 300000ms ]");
        check("1 + .5e-3*0x10 >= Inf # why", "1 + 0.0005 * 16 >= inf");
        check("x[500ms] `\\d`", "x [ 500ms ] \"\\\\d\"");
        check("a $ b", "invalid parameter \"query\": 3: parse error: unexpected character: '$'");
        check("5mm", "invalid parameter \"query\": 1: parse error: bad number or duration syntax");
        check("\"a", "invalid parameter \"query\": 1: parse error: unterminated quoted string or unknown escape");
    }
}
