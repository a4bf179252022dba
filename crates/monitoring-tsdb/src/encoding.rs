//! Compact encoding of sample values.
//!
//! Most values are integer multiples of a unit, such as pages or milliseconds of CPU time. Each run has a unit (a power
//! of two or ten) and stores the deltas in that unit, with run-length encoding for repeats. Values without such a unit
//! are stored raw.

use std::iter::repeat_n;

/// Limits on the units to try: powers of two that divide all values, then powers of ten that make them integers.
const SHIFT_MAX: u32 = 30;
const DECIMALS_MAX: u32 = 9;

/// The unit tag for raw values.
const PLAIN: u8 = 255;

/// Integers above this are not exact as `f64`.
const EXACT_MAX: f64 = 9_007_199_254_740_992.0;

/// Appends a varint: seven bits per byte, lowest first, with the high bit set on every byte except the last.
pub(crate) fn write_varint(mut number: u64, out: &mut Vec<u8>) {
    while number > 127 {
        out.push((number & 127) as u8 | 128);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Reads a varint, or returns `None` if there is none.
pub(crate) fn read_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0_u64;
    for shift in (0..64).step_by(7) {
        let (byte, rest) = bytes.split_first()?;
        *bytes = rest;
        number |= u64::from(byte & 127) << shift;
        if *byte < 128 {
            return Some(number);
        }
    }
    None
}

/// Zigzag-encodes a delta, so that small values of either sign stay small.
pub(crate) fn zigzag(difference: i64) -> u64 {
    ((difference << 1) ^ (difference >> 63)) as u64
}

/// Decodes a zigzag-encoded delta.
pub(crate) fn unzigzag(number: u64) -> i64 {
    (number >> 1) as i64 ^ -((number & 1) as i64)
}

/// Appends the encoded values.
pub(crate) fn write_values(values: &[f64], out: &mut Vec<u8>) {
    let Some((unit, integers)) = to_units(values) else {
        out.push(PLAIN);
        return values.iter().for_each(|value| out.extend_from_slice(&value.to_bits().to_le_bytes()));
    };

    out.push(unit);
    let mut previous = 0_i64;
    let mut repeats = 0;
    let flush = |repeats: &mut u64, out: &mut Vec<u8>| {
        if *repeats > 0 {
            // A difference of zero is never written as such, so the byte 0 can introduce a repeat count.
            out.push(0);
            write_varint(std::mem::take(repeats), out);
        }
    };

    for value in integers {
        let difference = value - std::mem::replace(&mut previous, value);
        if difference == 0 {
            repeats += 1;
            continue;
        }
        flush(&mut repeats, out);
        write_varint(zigzag(difference), out);
    }
    flush(&mut repeats, out);
}

/// Decodes exactly `count` values from all of `bytes`, or returns `None`.
pub(crate) fn read_values(mut bytes: &[u8], count: usize) -> Option<Vec<f64>> {
    let (unit, rest) = bytes.split_first()?;
    bytes = rest;

    if *unit == PLAIN {
        let (all, rest) = bytes.as_chunks::<8>();
        let values: Vec<f64> = all.iter().map(|bits| f64::from_bits(u64::from_le_bytes(*bits))).collect();
        return (rest.is_empty() && values.len() == count).then_some(values);
    }

    let mut values = Vec::new();
    let mut value = 0_i64;
    while values.len() < count {
        match read_varint(&mut bytes)? {
            0 => {
                let repeats = usize::try_from(read_varint(&mut bytes)?).ok()?;
                if repeats == 0 || repeats > count - values.len() {
                    return None;
                }
                values.extend(repeat_n(from_units(value, *unit)?, repeats));
            }
            number => {
                value = value.checked_add(unzigzag(number))?;
                values.push(from_units(value, *unit)?);
            }
        }
    }

    bytes.is_empty().then_some(values)
}

/// Returns the largest unit of which all values are integer multiples, and those integers, or `None` if there is no
/// such unit. See [`from_units`] for the meaning of the unit's tag.
fn to_units(values: &[f64]) -> Option<(u8, Vec<i64>)> {
    // -0.0 would lose its sign.
    let is_negative_zero = |value: f64| value.to_bits() == (-0.0_f64).to_bits();
    if values.iter().any(|value| !value.is_finite() || value.abs() >= EXACT_MAX || is_negative_zero(*value)) {
        return None;
    }

    if values.iter().all(|value| value.fract() == 0.0) {
        let bits = values.iter().fold(0_u64, |bits, value| bits | (*value as i64).unsigned_abs());
        let shift = bits.trailing_zeros().min(SHIFT_MAX);
        return Some((shift as u8, values.iter().map(|value| (*value as i64) >> shift).collect()));
    }

    (1..=DECIMALS_MAX).find_map(|decimals| {
        let scale = 10_f64.powi(decimals as i32);
        let unit = (SHIFT_MAX + decimals) as u8;
        let units = values.iter().map(|value| {
            let units = (value * scale).round();
            (units.abs() < EXACT_MAX && units / scale == *value).then_some(units as i64)
        });
        units.collect::<Option<Vec<i64>>>().map(|units| (unit, units))
    })
}

/// Converts an integer back to its value. A tag `n` up to [`SHIFT_MAX`] stands for the unit `2^n`, and the tag
/// `SHIFT_MAX + n` for `10^-n`. Returns `None` for an unknown tag.
fn from_units(units: i64, unit: u8) -> Option<f64> {
    match u32::from(unit) {
        shift @ 0..=SHIFT_MAX => Some((units as f64) * (1_u64 << shift) as f64),
        unit if unit <= SHIFT_MAX + DECIMALS_MAX => Some(units as f64 / 10_f64.powi((unit - SHIFT_MAX) as i32)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn check(values: &[f64], bytes: usize) {
        let mut written = Vec::new();
        write_values(values, &mut written);
        assert_eq!(written.len(), bytes, "{values:?}: {written:?}");
        assert_eq!(read_values(&written, values.len()).as_deref(), Some(values));
    }

    #[test]
    fn typical_values_encode_compactly() {
        check(&[], 1);
        check(&[0.0; 120], 3);
        check(&[4_096_000.0; 120], 5);
        check(&[4096.0, 8192.0, 4096.0], 4);
        check(&[1.001, 1.002, 1.012], 5);
        check(&[0.5, 1.0 / 3.0], 17);
        check(&[-3.0, 3.0], 3);
        check(&[f64::INFINITY], 9);
    }

    fn any_value() -> impl Strategy<Value = f64> {
        prop_oneof![
            any::<f64>(),
            any::<i64>().prop_map(|whole| whole as f64),
            (0..1_000_000_u32).prop_map(|pages| f64::from(pages) * 4096.0),
            (0..u32::MAX).prop_map(|millis| f64::from(millis) / 1000.0),
            Just(7.0),
        ]
    }

    proptest! {
        #[test]
        fn values_round_trip(values in prop::collection::vec(any_value(), 0..200)) {
            let mut written = Vec::new();
            write_values(&values, &mut written);
            let read = read_values(&written, values.len()).expect("values");
            prop_assert!(read.iter().zip(&values).all(|(read, value)| read.to_bits() == value.to_bits()));
            prop_assert!(read_values(&written, values.len() + 1).is_none());
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes: Vec<u8>, count in 0..1000_usize) {
            let read = read_values(&bytes, count);
            prop_assert!(read.is_none_or(|read| read.len() == count));
        }
    }
}
