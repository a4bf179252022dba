//! Lower-case base32 without padding (RFC 4648 §6), used in join tokens. Decoding is strict: each byte string has
//! exactly one encoding.

use std::sync::LazyLock;

use data_encoding::{Encoding, Specification};

static BASE32: LazyLock<Encoding> = LazyLock::new(|| {
    let mut specification = Specification::new();
    specification.symbols.push_str("abcdefghijklmnopqrstuvwxyz234567");
    specification.encoding().expect("the alphabet has 32 distinct symbols")
});

/// Encodes bytes, with 8 characters per 5 bytes.
pub(crate) fn encode(bytes: &[u8]) -> String {
    BASE32.encode(bytes)
}

/// Decodes exactly `N` bytes. Returns `None` for a wrong length, an invalid character or a non-canonical encoding.
pub(crate) fn decode<const N: usize>(text: &str) -> Option<[u8; N]> {
    if text.len() != (N * 8).div_ceil(5) {
        return None;
    }
    BASE32.decode(text.as_bytes()).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodes_rfc_4648_vectors() {
        for (bytes, text) in [("f", "my"), ("fo", "mzxq"), ("foo", "mzxw6"), ("foob", "mzxw6yq"), ("fooba", "mzxw6ytb")]
        {
            assert_eq!(encode(bytes.as_bytes()), text);
        }
        assert_eq!(decode::<5>("mzxw6ytb"), Some(*b"fooba"));
        assert_eq!(decode::<1>("my"), Some(*b"f"));
    }

    #[test]
    fn rejects_non_canonical_and_invalid_input() {
        for text in ["mz", "MY", "m1", "m", "myy", "m=", ""] {
            assert_eq!(decode::<1>(text), None, "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn round_trips(bytes: [u8; 16]) {
            proptest::prop_assert_eq!(decode::<16>(&encode(&bytes)), Some(bytes));
        }
    }
}
