//! Object keys. Field names are stored once for the whole process.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::sync::{Arc, OnceLock};

/// The size of the table of names, a power of two. Kubernetes has about 1,500 field names, and managed fields repeat
/// them with a prefix.
const SLOTS: usize = 8192;

/// How many slots a name may try. If all are taken, the name is allocated like any other key.
const PROBES: usize = 4;

/// The longest name in the table, in bytes. Names are never freed, so the table holds at most `SLOTS` times this much.
const NAME_MAX: usize = 48;

static NAMES: [OnceLock<String>; SLOTS] = [const { OnceLock::new() }; SLOTS];

/// A string that is cheap to clone. Its [`fingerprint`] fits in the enum's padding.
#[derive(Clone)]
pub(crate) enum Key {
    Interned(u32, &'static String),
    Owned(u32, Arc<String>),
}

impl Key {
    pub(crate) fn new(text: &str) -> Self {
        match intern(text) {
            Some(name) => Self::Interned(fingerprint(text), name),
            None => Self::Owned(fingerprint(text), Arc::new(text.to_owned())),
        }
    }

    /// Returns whether the key is `text`, given its fingerprint. A different key rarely has its text read.
    #[inline]
    pub(crate) fn is(&self, text: &str, fingerprint: u32) -> bool {
        let (Self::Interned(own, _) | Self::Owned(own, _)) = self;
        *own == fingerprint && is_equal(self.as_str().as_bytes(), text.as_bytes())
    }

    #[inline]
    pub(crate) fn as_string(&self) -> &String {
        match self {
            Self::Interned(_, text) => text,
            Self::Owned(_, text) => text,
        }
    }

    #[inline]
    pub(crate) fn as_str(&self) -> &str {
        self.as_string()
    }

    pub(crate) fn into_string(self) -> String {
        match self {
            Self::Interned(_, text) => text.clone(),
            Self::Owned(_, text) => Arc::unwrap_or_clone(text),
        }
    }
}

/// Combines a key's length with three of its bytes.
#[inline]
pub(crate) fn fingerprint(text: &str) -> u32 {
    match text.as_bytes() {
        [] => 0,
        bytes => u32::from_le_bytes([bytes.len() as u8, bytes[0], bytes[bytes.len() / 2], bytes[bytes.len() - 1]]),
    }
}

/// Like `==`, but without a call of `memcmp` for the lengths of most field names.
#[inline]
fn is_equal(one: &[u8], other: &[u8]) -> bool {
    fn has_same_ends<const BYTES: usize>(one: &[u8], other: &[u8]) -> bool {
        one.first_chunk::<BYTES>() == other.first_chunk() && one.last_chunk::<BYTES>() == other.last_chunk()
    }

    match one.len() {
        length if length != other.len() => false,
        4..8 => has_same_ends::<4>(one, other),
        8..16 => has_same_ends::<8>(one, other),
        16..32 => has_same_ends::<16>(one, other),
        _ => one == other,
    }
}

/// Like `cmp`, but without a call of `memcmp` if the first bytes differ.
#[inline]
pub(crate) fn compare(one: &str, other: &str) -> Ordering {
    one.as_bytes().first().cmp(&other.as_bytes().first()).then_with(|| one.cmp(other))
}

/// Returns the table's copy of a key that looks like a field name. Keys with UIDs, addresses or generated names would
/// only fill the table, and nearly all of them have a digit or a dash.
fn intern(text: &str) -> Option<&'static String> {
    if text.len() > NAME_MAX {
        return None;
    }

    // FNV-1a. A collision costs at most `PROBES` comparisons, so the hash need not resist chosen input.
    let mut hash = 0x811c_9dc5_u32;
    for byte in text.bytes() {
        if !(byte.is_ascii_alphabetic() || matches!(byte, b':' | b'.' | b'/') || text == "fieldsV1") {
            return None;
        }
        hash = (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    }

    let slots = (0..PROBES).map(|probe| &NAMES[(hash as usize).wrapping_add(probe) % SLOTS]);
    slots.map(|slot| slot.get_or_init(|| text.to_owned())).find(|name| is_equal(name.as_bytes(), text.as_bytes()))
}

impl Borrow<str> for Key {
    fn borrow(&self) -> &str {
        self.as_str()
    }
}

impl PartialEq for Key {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self.as_string(), other.as_string())
            || is_equal(self.as_str().as_bytes(), other.as_str().as_bytes())
    }
}

impl Eq for Key {}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Self) -> Ordering {
        compare(self.as_str(), other.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fast_comparisons_agree_with_the_standard_ones() {
        let mut texts = Vec::new();
        for length in 0..40 {
            texts.push("a".repeat(length));
            texts.extend((0..length).map(|at| format!("{}b{}", "a".repeat(at), "a".repeat(length - at - 1))));
        }

        for one in &texts {
            for other in &texts {
                assert_eq!(is_equal(one.as_bytes(), other.as_bytes()), one == other, "{one} {other}");
                assert_eq!(compare(one, other), one.cmp(other), "{one} {other}");
            }
        }
    }
}
