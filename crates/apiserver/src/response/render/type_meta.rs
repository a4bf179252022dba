//! Removes `apiVersion` and `kind` from an encoded list item without decoding the rest of it.

use memchr::memchr2;

/// Removes the top-level `apiVersion` and `kind` from the compact JSON object that fills `out` from `start`.
pub(super) fn remove(out: &mut Vec<u8>, start: usize) {
    let mut at = start + 1;
    let mut fields_to_remove = 2;
    while fields_to_remove > 0 {
        let Some(colon) = value_end(out, at) else { return };
        let Some(end) = value_end(out, colon + 1) else { return };
        if !matches!(&out[at..colon], b"\"apiVersion\"" | b"\"kind\"") {
            at = end + 1;
            continue;
        }

        fields_to_remove -= 1;
        if out.get(end) == Some(&b',') {
            out.drain(at..=end);
        } else {
            // The last field has its comma before it, unless it is the only field.
            out.drain((at - 1).max(start + 1)..end);
            return;
        }
    }
}

/// Returns the offset after the key or field value that begins at `at`. It does not validate the JSON, which the server
/// wrote itself.
fn value_end(json: &[u8], mut at: usize) -> Option<usize> {
    let mut depth = 0_usize;
    loop {
        match json.get(at)? {
            b'"' => at = closing_quote(json, at + 1)?,
            b',' | b':' | b'}' | b']' if depth == 0 => return Some(at),
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth -= 1,
            _ => {}
        }
        at += 1;
    }
}

/// Returns the offset of the quote that ends the string whose content begins at `at`.
fn closing_quote(json: &[u8], mut at: usize) -> Option<usize> {
    loop {
        at += memchr2(b'"', b'\\', json.get(at..)?)?;
        if json[at] == b'"' {
            return Some(at);
        }
        // Skip the backslash and the character that it escapes.
        at += 2;
    }
}

#[cfg(test)]
mod tests {
    use api_json::Value;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn random_text(rng: &mut StdRng) -> String {
        const PARTS: [&str; 10] = ["kind", "apiVersion", "\"", "\\", "{", "}", "]", ",", ":", "é\n"];
        (0..rng.random_range(0..3)).map(|_| PARTS[rng.random_range(0..PARTS.len())]).collect()
    }

    fn random_object(rng: &mut StdRng, depth: u8) -> Value {
        let value = |rng: &mut StdRng| match rng.random_range(0..2 + depth) {
            0 => Value::from(-1.5),
            1 => Value::from(random_text(rng)),
            2 => random_object(rng, depth - 1),
            _ => Value::Array(vec![random_object(rng, depth - 1), Value::Null]),
        };
        Value::Object((0..rng.random_range(0..8)).map(|_| (random_text(rng), value(rng))).collect())
    }

    #[test]
    fn agrees_with_decoding_and_survives_damage() {
        let mut rng = StdRng::seed_from_u64(1);
        for _ in 0..5000 {
            let mut object = random_object(&mut rng, 2);
            let mut out = object.to_string().into_bytes();
            let mut damaged = out.clone();
            damaged.remove(rng.random_range(0..out.len()));
            remove(&mut damaged, 0);
            remove(&mut out, 0);
            object.as_object_mut().unwrap().retain(|name, _| name != "kind" && name != "apiVersion");
            assert_eq!(String::from_utf8(out).unwrap(), object.to_string());
        }
    }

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
