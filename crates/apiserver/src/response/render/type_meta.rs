//! Removes `apiVersion` and `kind` from an encoded list item without decoding the rest of it.

use serde::de::IgnoredAny;
use serde_json::Deserializer;

/// Removes the top-level `apiVersion` and `kind` from the compact JSON object that fills `out` from `start`.
pub(super) fn remove(out: &mut Vec<u8>, start: usize) {
    let mut at = start + 1;
    let mut remaining = 2;
    while remaining > 0 {
        let Some(colon) = value_end(out, at) else { return };
        let Some(end) = value_end(out, colon + 1) else { return };
        if !matches!(&out[at..colon], b"\"apiVersion\"" | b"\"kind\"") {
            at = end + 1;
            continue;
        }
        remaining -= 1;
        if out.get(end) == Some(&b',') {
            out.drain(at..=end);
        } else {
            // The last field has its comma before it, unless it is the only field.
            out.drain((at - 1).max(start + 1)..end);
            return;
        }
    }
}

/// Returns the offset after the JSON value that begins at `at`.
fn value_end(json: &[u8], at: usize) -> Option<usize> {
    let mut values = Deserializer::from_slice(json.get(at..)?).into_iter::<IgnoredAny>();
    values.next()?.ok()?;
    Some(at + values.byte_offset())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_only_top_level_fields() {
        for (item, expected) in [
            (r#"{"apiVersion":"v1","kind":"Pod","metadata":{}}"#, r#"{"metadata":{}}"#),
            (
                r#"{"action":"\"kind\":","apiVersion":"v1","count":1,"data":{"kind":"A"},"kind":"B","z":true}"#,
                r#"{"action":"\"kind\":","count":1,"data":{"kind":"A"},"z":true}"#,
            ),
            (r#"{"a":null,"kind":"Pod"}"#, r#"{"a":null}"#),
            (r#"{"apiVersion":"v1","kind":"Pod"}"#, "{}"),
            (r#"{"a":[{"kind":"A"}]}"#, r#"{"a":[{"kind":"A"}]}"#),
            ("{}", "{}"),
        ] {
            let before = r#"{"kind":"List","items":["#;
            let mut out = format!("{before}{item}").into_bytes();
            remove(&mut out, before.len());
            assert_eq!(String::from_utf8(out).unwrap(), format!("{before}{expected}"));
        }
    }
}
