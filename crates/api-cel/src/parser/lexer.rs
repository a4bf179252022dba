//! Splits an expression into tokens. Spec: <https://github.com/google/cel-spec/blob/master/doc/langdef.md#syntax>.

use crate::ast::CompileError;
use crate::value::Value;

/// Longer symbols come before their prefixes.
const SYMBOLS: &[&str] = &[
    "==", "!=", "<=", ">=", "&&", "||", "<", ">", "+", "-", "*", "/", "%", "!", "?", ":", ".", ",", "(", ")", "[", "]",
    "{", "}",
];

#[derive(Clone)]
pub(super) enum Token<'a> {
    Symbol(&'static str),
    Ident(&'a str),
    /// Its range depends on whether a minus sign precedes it.
    Int(u64),
    Literal(Value),
    End,
}

/// The tokens with their byte offsets. The last one is [`Token::End`].
pub(super) fn tokens(source: &str) -> Result<Vec<(usize, Token<'_>)>, CompileError> {
    let mut tokens = Vec::new();
    let mut rest = source;
    loop {
        rest = rest.trim_start_matches([' ', '\t', '\n', '\r', '\x0c']);
        let at = source.len() - rest.len();

        if rest.is_empty() {
            tokens.push((at, Token::End));
            return Ok(tokens);
        }
        if rest.starts_with("//") {
            rest = &rest[rest.find('\n').unwrap_or(rest.len())..];
            continue;
        }

        let (token, length) = token(rest).map_err(|why| CompileError::new(at, format!("Syntax error: {why}")))?;
        tokens.push((at, token));
        rest = &rest[length..];
    }
}

/// The first token and its length in bytes.
fn token(text: &str) -> Result<(Token<'_>, usize), String> {
    if text.strip_prefix('.').unwrap_or(text).starts_with(|first: char| first.is_ascii_digit()) {
        return number(text).ok_or_else(|| "invalid number".to_owned());
    }
    let length = text.bytes().take_while(|byte| byte.is_ascii_alphanumeric() || *byte == b'_').count();
    let (word, rest) = text.split_at(length);

    if rest.starts_with(['"', '\'']) && ["", "r", "b", "br", "rb"].iter().any(|one| word.eq_ignore_ascii_case(one)) {
        let (value, quoted) = string(rest, word.contains(['r', 'R']), word.contains(['b', 'B']))?;
        return Ok((Token::Literal(value), length + quoted));
    }

    let token = match word {
        "" => {
            let symbol = SYMBOLS.iter().find(|symbol| text.starts_with(**symbol));
            let unknown = || format!("token recognition error at: '{text:.1}'");
            return symbol.map(|symbol| (Token::Symbol(symbol), symbol.len())).ok_or_else(unknown);
        }
        "true" | "false" => Token::Literal(Value::Bool(word == "true")),
        "null" => Token::Literal(Value::Null),
        "in" => Token::Symbol("in"),
        _ => Token::Ident(word),
    };
    Ok((token, length))
}

/// The number that starts `text` and its length in bytes, or `None` if it is malformed or out of range.
fn number(text: &str) -> Option<(Token<'_>, usize)> {
    let bytes = text.as_bytes();
    let digits =
        |from: usize, radix: u32| bytes.iter().skip(from).take_while(|byte| char::from(**byte).is_digit(radix)).count();

    let (start, radix) = if text.starts_with("0x") || text.starts_with("0X") { (2, 16) } else { (0, 10) };
    let integer_end = start + digits(start, radix);

    let mut end = integer_end;
    if radix == 10 && bytes.get(end) == Some(&b'.') && digits(end + 1, 10) > 0 {
        end += 1 + digits(end + 1, 10);
    }
    if radix == 10 && matches!(bytes.get(end), Some(b'e' | b'E')) {
        let exponent = end + 1 + usize::from(matches!(bytes.get(end + 1), Some(b'+' | b'-')));
        end = exponent + digits(exponent, 10);
    }

    if end > integer_end {
        let number = text[..end].parse().ok().filter(|number: &f64| number.is_finite())?;
        return Some((Token::Literal(Value::Double(number)), end));
    }

    let number = u64::from_str_radix(&text[start..end], radix).ok()?;
    Some(match bytes.get(end) {
        Some(b'u' | b'U') => (Token::Literal(Value::Uint(number)), end + 1),
        _ => (Token::Int(number), end),
    })
}

/// A string or bytes literal. `text` starts at the opening quote.
fn string(text: &str, is_raw: bool, is_bytes: bool) -> Result<(Value, usize), String> {
    let quote = &text[..if text.starts_with("'''") || text.starts_with(r#"""""#) { 3 } else { 1 }];
    let mut rest = &text[quote.len()..];
    let mut content = Vec::new();

    while !rest.starts_with(quote) {
        let next = rest.chars().next().filter(|next| quote.len() == 3 || !matches!(next, '\n' | '\r'));
        let next = next.ok_or("unterminated string")?;
        let (literal, after) = rest.split_at(next.len_utf8());
        rest = match next {
            '\\' if !is_raw => escape(after, is_bytes, &mut content).ok_or("invalid escape sequence in string")?,
            // Line breaks are normalized.
            '\r' => {
                content.push(b'\n');
                after.strip_prefix('\n').unwrap_or(after)
            }
            _ => {
                content.extend(literal.bytes());
                after
            }
        };
    }

    let value = if is_bytes { Value::Bytes(content.into()) } else { Value::text(&String::from_utf8_lossy(&content)) };
    Ok((value, text.len() - rest.len() + quote.len()))
}

/// Decodes the escape sequence after a backslash, and returns the text that follows it.
fn escape<'a>(text: &'a str, is_bytes: bool, content: &mut Vec<u8>) -> Option<&'a str> {
    // The digits of the code are `text[start..end]`.
    let (start, end, radix) = match *text.as_bytes().first()? {
        b'x' | b'X' => (1, 3, 16),
        b'u' if !is_bytes => (1, 5, 16),
        b'U' if !is_bytes => (1, 9, 16),
        b'0'..=b'3' => (0, 3, 8),
        letter => {
            let known = br#"abfnrtv\?"'`"#.iter().position(|known| *known == letter)?;
            content.push(b"\x07\x08\x0c\n\r\t\x0b\\?\"'`"[known]);
            return Some(&text[1..]);
        }
    };

    let code = u32::from_str_radix(text.get(start..end).filter(|digits| !digits.starts_with('+'))?, radix).ok()?;
    if is_bytes {
        content.push(u8::try_from(code).ok()?)
    } else {
        content.extend(char::from_u32(code)?.encode_utf8(&mut [0; 4]).bytes())
    }
    Some(&text[end..])
}
