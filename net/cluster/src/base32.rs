//! Base32 in lower case without padding (RFC 4648 §6): what a token spells its bytes in.
//! Strict: each byte string has exactly one spelling.

use std::sync::LazyLock;

use data_encoding::{Encoding, Specification};

static BASE32: LazyLock<Encoding> = LazyLock::new(|| {
    let mut specification = Specification::new();
    specification.symbols.push_str("abcdefghijklmnopqrstuvwxyz234567");
    specification.encoding().expect("the alphabet has 32 distinct symbols")
});

/// Spells bytes, 8 letters for 5 bytes.
pub(crate) fn encode(bytes: &[u8]) -> String {
    BASE32.encode(bytes)
}

/// Reads exactly `N` bytes; `None` for a wrong length, a foreign letter or a second spelling.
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
    fn spells_the_vectors_of_rfc_4648() {
        for (bytes, text) in [("f", "my"), ("fo", "mzxq"), ("foo", "mzxw6"), ("foob", "mzxw6yq"), ("fooba", "mzxw6ytb")]
        {
            assert_eq!(encode(bytes.as_bytes()), text);
        }
        assert_eq!(decode::<5>("mzxw6ytb"), Some(*b"fooba"));
        assert_eq!(decode::<1>("my"), Some(*b"f"));
    }

    #[test]
    fn refuses_second_spellings_and_foreign_letters() {
        for text in ["mz", "MY", "m1", "m", "myy", "m=", ""] {
            assert_eq!(decode::<1>(text), None, "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn reads_what_it_wrote(bytes: [u8; 16]) {
            proptest::prop_assert_eq!(decode::<16>(&encode(&bytes)), Some(bytes));
        }
    }
}
