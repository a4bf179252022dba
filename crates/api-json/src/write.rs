//! Writes the same compact JSON as `serde_json`, without its per-byte escaping of strings that need none. Every write
//! to the store encodes a whole object.

use crate::Value;

impl Value {
    /// Appends the value as compact JSON.
    pub fn write_json(&self, out: &mut Vec<u8>) {
        match self {
            Self::String(text) => write_string(out, text),
            Self::Array(items) => {
                out.push(b'[');
                for item in items {
                    item.write_json(out);
                    out.push(b',');
                }
                close(out, b']');
            }
            Self::Object(fields) => {
                out.push(b'{');
                for (name, value) in fields {
                    write_string(out, name);
                    out.push(b':');
                    value.write_json(out);
                    out.push(b',');
                }
                close(out, b'}');
            }
            scalar => serde_json::to_writer(out, scalar).expect("a scalar is always JSON"),
        }
    }
}

/// Writes a closing bracket in place of the last comma, if there is one.
fn close(out: &mut Vec<u8>, bracket: u8) {
    out.pop_if(|last| *last == b',');
    out.push(bracket);
}

/// Appends a string as JSON.
pub fn write_string(out: &mut Vec<u8>, text: &str) {
    // Without an early exit, the compiler vectorizes this loop.
    if text.bytes().fold(false, |found, byte| found | (byte < b' ') | (byte == b'"') | (byte == b'\\')) {
        serde_json::to_writer(out, text).expect("a string is always JSON");
        return;
    }

    out.push(b'"');
    out.extend_from_slice(text.as_bytes());
    out.push(b'"');
}
