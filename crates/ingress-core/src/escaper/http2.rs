//! Finds `:path` in the HEADERS frames of an HTTP/2 stream (RFC 9113 and RFC 7541).
//!
//! A path that the client adds to HPACK's dynamic table stays unchanged. A longer entry would make the server evict
//! entries that the client still refers to.

use super::{Expected, Unit, escape};

const FRAME_HEADER_BYTES: usize = 9;

/// A frame header starts with the payload's length, in this many bytes.
const LENGTH_BYTES: usize = 3;

/// The server rejects a larger frame.
const PAYLOAD_BYTES_MAX: usize = 16 << 10;

const HEADERS: u8 = 1;

/// These flags put the length of the padding, and the stream's priority, before the header block.
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;

/// The sizes of those two fields.
const PAD_LENGTH_BYTES: usize = 1;
const PRIORITY_BYTES: usize = 5;

/// Pseudo-headers come first. A request has at most five, after at most two changes of the table's size.
const LEADING_FIELDS: usize = 7;

/// The flag in the first byte of a string, and the bits of that byte that hold its length.
const HUFFMAN: u8 = 0x80;
const LENGTH_MASK: u8 = 0x7f;

/// HPACK's Huffman code is canonical, so the symbols of each length define it.
const SYMBOLS_BY_BITS: [(u32, &[u8]); 21] = [
    (5, b"012aceiost"),
    (6, b" %-./3456789=A_bdfghlmnpru"),
    (7, b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz"),
    (8, b"&*,;XZ"),
    (10, b"!\"()?"),
    (11, b"'+|"),
    (12, b"#>"),
    (13, b"\0$@[]~"),
    (14, b"^}"),
    (15, b"<`{"),
    (19, b"\x5c\xc3\xd0"),
    (20, b"\x80\x82\x83\xa2\xb8\xc2\xe0\xe2"),
    (21, b"\x99\xa1\xa7\xac\xb0\xb1\xb3\xd1\xd8\xd9\xe3\xe5\xe6"),
    (
        22,
        b"\x81\x84\x85\x86\x88\x92\x9a\x9c\xa0\xa3\xa4\xa9\xaa\xad\xb2\xb5\xb9\xba\xbb\xbd\xbe\xc4\xc6\xe4\
          \xe8\xe9",
    ),
    (
        23,
        b"\x01\x87\x89\x8a\x8b\x8c\x8d\x8f\x93\x95\x96\x97\x98\x9b\x9d\x9e\xa5\xa6\xa8\xae\xaf\xb4\xb6\xb7\
          \xbc\xbf\xc5\xe7\xef",
    ),
    (24, b"\x09\x8e\x90\x91\x94\x9f\xab\xce\xd7\xe1\xec\xed"),
    (25, b"\xc7\xcf\xea\xeb"),
    (26, b"\xc0\xc1\xc8\xc9\xca\xcd\xd2\xd5\xda\xdb\xee\xf0\xf2\xf3\xff"),
    (27, b"\xcb\xcc\xd3\xd4\xd6\xdd\xde\xdf\xf1\xf4\xf5\xf6\xf7\xf8\xfa\xfb\xfc\xfd\xfe"),
    (
        28,
        b"\x02\x03\x04\x05\x06\x07\x08\x0b\x0c\x0e\x0f\x10\x11\x12\x13\x14\x15\x17\x18\x19\x1a\x1b\x1c\x1d\
          \x1e\x1f\x7f\xdc\xf9",
    ),
    (30, b"\x0a\x0d\x16"),
];

/// Returns `None` if the frame's header, or the payload of a HEADERS frame, is incomplete.
pub(super) fn frame(input: &[u8]) -> Option<Unit> {
    let [high, middle, low, kind, flags, ..] = *input.first_chunk::<FRAME_HEADER_BYTES>()?;
    let length = u32::from_be_bytes([0, high, middle, low]) as usize;
    if kind != HEADERS || length > PAYLOAD_BYTES_MAX {
        return Some(Unit { opaque_bytes: length as u64, ..Unit::unchanged(FRAME_HEADER_BYTES, Expected::Frame) });
    }

    let frame = input.get(..FRAME_HEADER_BYTES + length)?;
    Some(Unit { replacement: with_escaped_path(frame, flags), ..Unit::unchanged(frame.len(), Expected::Frame) })
}

/// Returns a copy of a HEADERS frame in which `:path` is percent-encoded and not compressed.
///
/// `None` means that the frame passes unchanged: it is malformed, it has no `:path` that may be changed, the path needs
/// no escaping, or the copy would be too large.
fn with_escaped_path(frame: &[u8], flags: u8) -> Option<Vec<u8>> {
    let block = frame.get(header_block_offset(flags)..)?;
    let mut rest = skip_to_path(block)?;
    let before_path = &frame[..frame.len() - rest.len()];

    let is_compressed = rest.first()? & HUFFMAN != 0;
    let path = take_string(&mut rest)?;
    let escaped = if is_compressed { escape(&decompress(path)?)? } else { escape(path)? };

    let mut rewritten = [before_path, &string_length(escaped.len()), &escaped, rest].concat();
    let payload_bytes = rewritten.len() - FRAME_HEADER_BYTES;
    if payload_bytes > PAYLOAD_BYTES_MAX {
        return None;
    }

    let [_, high, middle, low] = (payload_bytes as u32).to_be_bytes();
    rewritten[..LENGTH_BYTES].copy_from_slice(&[high, middle, low]);
    Some(rewritten)
}

/// Returns where the header block starts in a HEADERS frame with these flags.
fn header_block_offset(flags: u8) -> usize {
    let pad_length_bytes = if flags & PADDED == 0 { 0 } else { PAD_LENGTH_BYTES };
    let priority_bytes = if flags & PRIORITY == 0 { 0 } else { PRIORITY_BYTES };
    FRAME_HEADER_BYTES + pad_length_bytes + priority_bytes
}

/// Returns the rest of a header block, starting at the value of `:path`. Returns `None` unless the path is a literal
/// that stays out of the dynamic table.
fn skip_to_path(mut block: &[u8]) -> Option<&[u8]> {
    for _ in 0..LEADING_FIELDS {
        // The high bits of a field's first byte give its type, and the others start its index (RFC 7541, section 6).
        let (index_mask, has_value) = match block.first()? {
            // Entries 4 and 5 of the static table have the name `:path`.
            0x04 | 0x05 | 0x14 | 0x15 => return block.get(1..),
            // An indexed field, a literal to be indexed, a table size, and a literal that is not indexed.
            0x80.. => (0x7f, false),
            0x40..0x80 => (0x3f, true),
            0x20..0x40 => (0x1f, false),
            0x00..0x20 => (0x0f, true),
        };

        let index = take_integer(&mut block, index_mask)?;
        if !has_value {
            continue;
        }

        // Index 0 means that the name follows as a string.
        let name = if index == 0 { take_string(&mut block)? } else { &[] };
        if name == b":path" && index_mask == 0x0f {
            return Some(block);
        }
        take_string(&mut block)?;
    }
    None
}

/// Consumes an integer that starts in the `mask` bits of the first byte (RFC 7541, section 5.1). Returns `None` if it
/// is truncated or needs more than three further bytes.
fn take_integer(input: &mut &[u8], mask: u8) -> Option<usize> {
    let mut value = usize::from(input.split_off_first()? & mask);
    if value < usize::from(mask) {
        return Some(value);
    }

    // Each further byte has seven bits of the value. Its high bit is set if another byte follows.
    for shift in [0, 7, 14] {
        let byte = input.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

fn take_string<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = take_integer(input, LENGTH_MASK)?;
    input.split_off(..length)
}

/// Encodes the length of an uncompressed string.
fn string_length(length: usize) -> Vec<u8> {
    let Some(mut rest) = length.checked_sub(LENGTH_MASK.into()) else { return vec![length as u8] };

    let mut encoded = vec![LENGTH_MASK];
    while rest >= 0x80 {
        encoded.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    encoded.push(rest as u8);
    encoded
}

/// Decodes a Huffman-coded string. Returns `None` if it is malformed.
fn decompress(mut input: &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::with_capacity(2 * input.len());
    // The unread bits start at the most significant one.
    let mut window = 0_u64;
    let mut window_bits = 0;

    loop {
        // Refill the window while it has space for a whole byte.
        while window_bits <= 56
            && let Some(&byte) = input.split_off_first()
        {
            window |= u64::from(byte) << (56 - window_bits);
            window_bits += 8;
        }

        // The last byte is padded with ones.
        if window_bits < 8 && window.leading_ones() == window_bits {
            return Some(text);
        }

        let (symbol, bits) = first_symbol(window)?;
        text.push(symbol);
        window <<= bits;
        window_bits = window_bits.checked_sub(bits)?;
    }
}

/// Returns the symbol at the start of `window`, and the length of its code.
fn first_symbol(mut window: u64) -> Option<(u8, u32)> {
    for (bits, symbols) in SYMBOLS_BY_BITS {
        let shift = u64::BITS - bits;
        if let Some(&symbol) = symbols.get((window >> shift) as usize) {
            return Some((symbol, bits));
        }
        window -= (symbols.len() as u64) << shift;
    }
    None
}
