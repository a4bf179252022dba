//! The `math` extension. Spec: <https://pkg.go.dev/github.com/google/cel-go/ext#Math>.

use super::lists::extreme;
use crate::compare;
use crate::meter::{Error, Meter, Outcome};
use crate::value::Value::{self, Bool, Double, Int, Uint};

pub(super) const FUNCTIONS: &str = "math.abs math.bitAnd math.bitNot math.bitOr math.bitShiftLeft
    math.bitShiftRight math.bitXor math.ceil math.floor math.greatest math.isFinite math.isInf math.isNaN
    math.least math.round math.sign math.sqrt math.trunc";

pub(super) fn call(meter: &Meter<'_>, name: &str, arguments: &[Value]) -> Outcome {
    let name = name.trim_start_matches("math.");
    Ok(match (name, arguments) {
        ("greatest" | "least", [Value::List(list)]) => extreme(meter, &list.items, name == "greatest")?,
        ("greatest" | "least", _) => extreme(meter, arguments, name == "greatest")?,
        ("isFinite", [Double(number)]) => Bool(number.is_finite()),
        ("isInf", [Double(number)]) => Bool(number.is_infinite()),
        ("isNaN", [Double(number)]) => Bool(number.is_nan()),
        ("ceil", [Double(number)]) => Double(number.ceil()),
        ("floor", [Double(number)]) => Double(number.floor()),
        ("round", [Double(number)]) => Double(number.round()),
        ("trunc", [Double(number)]) => Double(number.trunc()),
        ("sqrt", [number]) => Double(compare::double(number).ok_or(Error::NoOverload)?.sqrt()),
        ("abs", [Int(number)]) => Int(number.checked_abs().ok_or("integer overflow")?),
        ("abs", [Double(number)]) => Double(number.abs()),
        ("abs", [Uint(number)]) => Uint(*number),
        ("sign", [Int(number)]) => Int(number.signum()),
        ("sign", [Uint(number)]) => Uint((*number).min(1)),
        ("sign", [Double(number)]) => Double(if *number == 0.0 { 0.0 } else { number.signum() }),
        (_, [Int(number), rest @ ..]) => Int(bitwise(name, number.cast_unsigned(), rest)?.cast_signed()),
        (_, [Uint(number), rest @ ..]) => Uint(bitwise(name, *number, rest)?),
        _ => return Err(Error::NoOverload),
    })
}

/// Applies the bit operation `name` to `bits` and to the operand in `rest`, if it takes one.
fn bitwise(name: &str, bits: u64, rest: &[Value]) -> Outcome<u64> {
    let other = match rest {
        [] if name == "bitNot" => return Ok(!bits),
        [other] => compare::integer(other).ok_or(Error::NoOverload)?,
        _ => return Err(Error::NoOverload),
    };

    let offset = || u32::try_from(other.min(64)).map_err(|_| "negative offset");
    Ok(match name {
        "bitAnd" => bits & other as u64,
        "bitOr" => bits | other as u64,
        "bitXor" => bits ^ other as u64,
        "bitShiftLeft" => bits.unbounded_shl(offset()?),
        "bitShiftRight" => bits.unbounded_shr(offset()?),
        _ => return Err(Error::NoOverload),
    })
}
