//! Finds an overlong `:path` in an HPACK header block (RFC 7541), without decoding the block.

use std::ops::Range;

use super::MAX_URL_BYTES;

/// The entries of the static table whose name is `:path`.
const PATH_INDEXES: [usize; 2] = [4, 5];

/// The number of Huffman codes of each length in bits, starting at 1 (appendix B). The code is canonical, so this
/// determines where each symbol ends.
const CODES_BY_LENGTH: [u32; 30] =
    [0, 0, 0, 0, 10, 26, 32, 6, 0, 5, 3, 2, 6, 2, 3, 0, 0, 0, 3, 8, 13, 26, 29, 12, 4, 15, 19, 29, 0, 4];

/// Returns the position of the `:path` field if its value exceeds [`MAX_URL_BYTES`]. A malformed block has none.
pub(super) fn find_long_path(block: &[u8]) -> Option<Range<usize>> {
    let mut rest = block;
    loop {
        let start = block.len() - rest.len();
        let name_index = match rest.first()? {
            // An indexed field, or a change of the table's size. Neither has a value.
            first @ (0x80.. | 0x20..0x40) => {
                integer(&mut rest, if *first >= 0x80 { 7 } else { 5 })?;
                continue;
            }
            0x40.. => integer(&mut rest, 6)?,
            _ => integer(&mut rest, 4)?,
        };

        if name_index == 0 {
            string(&mut rest)?;
        }
        let value = string(&mut rest)?;

        if PATH_INDEXES.contains(&name_index) {
            return value.is_longer_than(MAX_URL_BYTES).then_some(start..block.len() - rest.len());
        }
    }
}

/// Encodes a `:path` field of less than 127 bytes, which the decoder does not add to its table.
///
/// If the client indexed the field that this replaces, the client has emptied its table. The decoder's table then keeps
/// entries that nothing refers to. That is harmless, because they are the oldest and so change no index.
pub(super) fn short_path(path: &str) -> Vec<u8> {
    [&[PATH_INDEXES[0] as u8, path.len() as u8], path.as_bytes()].concat()
}

/// Reads an integer that starts in the low `bits` of a byte.
fn integer(rest: &mut &[u8], bits: u32) -> Option<usize> {
    let prefix_max = (1 << bits) - 1;
    let mut value = usize::from(*rest.split_off_first()?) & prefix_max;
    if value < prefix_max {
        return Some(value);
    }

    for shift in [0, 7, 14, 21] {
        let byte = *rest.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

/// A string as it is encoded.
struct Literal<'a> {
    is_huffman: bool,
    bytes: &'a [u8],
}

fn string<'a>(rest: &mut &'a [u8]) -> Option<Literal<'a>> {
    let is_huffman = *rest.first()? >= 0x80;
    let length = integer(rest, 7)?;
    Some(Literal { is_huffman, bytes: rest.split_off(..length)? })
}

impl Literal<'_> {
    /// Returns whether the decoded string has more than `limit` bytes.
    fn is_longer_than(&self, limit: usize) -> bool {
        if !self.is_huffman {
            return self.bytes.len() > limit;
        }

        // `rank` is the distance of the current symbol's bits from the first code of their `length`.
        let mut symbols = 0;
        let mut length = 0;
        let mut rank = 0;
        for bit in self.bytes.iter().flat_map(|byte| (0..8).rev().map(move |shift| (byte >> shift) & 1)) {
            rank = 2 * rank + u32::from(bit);
            if rank >= CODES_BY_LENGTH[length] {
                rank -= CODES_BY_LENGTH[length];
                length += 1;
                continue;
            }

            symbols += 1;
            if symbols > limit {
                return true;
            }
            length = 0;
            rank = 0;
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise some bits would be no symbol, and the search would leave the table.
    #[test]
    fn huffman_code_is_complete() {
        assert_eq!(CODES_BY_LENGTH.iter().sum::<u32>(), 257);
        assert_eq!(CODES_BY_LENGTH.iter().fold(1, |unused, codes| 2 * unused - codes), 0);
    }

    #[test]
    fn measures_the_examples_of_the_rfc() {
        let examples: [(&str, &[u8]); 3] = [
            ("www.example.com", b"\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff"),
            ("no-cache", b"\xa8\xeb\x10\x64\x9c\xbf"),
            ("custom-value", b"\x25\xa8\x49\xe9\x5b\xb8\xe8\xb4\xbf"),
        ];

        for (text, bytes) in examples {
            let literal = Literal { is_huffman: true, bytes };
            assert!(literal.is_longer_than(text.len() - 1) && !literal.is_longer_than(text.len()), "{text}");
        }
    }
}
