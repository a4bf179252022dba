//! Decodes text files as editors and shells save them. Windows PowerShell's `>` writes UTF-16.

use std::borrow::Cow;

/// Returns the text of a UTF-8 or UTF-16 file, without its byte order mark.
///
/// # Errors
/// A message that says where the file is not valid in its encoding.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, String> {
    match bytes {
        [0xFF, 0xFE, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xFE, 0xFF, rest @ ..] => utf16(rest, u16::from_be_bytes),
        // Without a mark, the first character is ASCII in every format that Mesh reads (YAML 1.2, section 5.2).
        [1..=0x7F, 0, ..] => utf16(bytes, u16::from_le_bytes),
        [0, 1..=0x7F, ..] => utf16(bytes, u16::from_be_bytes),
        [0xEF, 0xBB, 0xBF, rest @ ..] | rest => std::str::from_utf8(rest).map(Cow::Borrowed).map_err(|error| {
            let line = 1 + rest[..error.valid_up_to()].iter().filter(|byte| **byte == b'\n').count();
            format!("line {line} is not valid UTF-8: save the file as UTF-8")
        }),
    }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<Cow<'static, str>, String> {
    let (units, rest) = bytes.as_chunks::<2>();
    let text = char::decode_utf16(units.iter().copied().map(unit)).collect::<Result<String, _>>();
    let text = text.ok().filter(|_| rest.is_empty());
    text.map(Cow::Owned).ok_or_else(|| "the file is not valid UTF-16: save it as UTF-8".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_utf8_and_utf16_with_and_without_a_mark() {
        let text = "name: Zoë 🚀\r\n";
        for marked in [text.to_owned(), format!("\u{feff}{text}")] {
            let little: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for bytes in [marked.as_bytes(), &little, &big] {
                assert_eq!(decode(bytes).as_deref(), Ok(text));
            }
        }

        assert_eq!(decode(b"").as_deref(), Ok(""));
        assert_eq!(decode(b"a: 1\nb: \xe9").unwrap_err(), "line 2 is not valid UTF-8: save the file as UTF-8");
        assert!(decode(b"\xff\xfea").unwrap_err().contains("not valid UTF-16"));
    }
}
