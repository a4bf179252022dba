//! Test support: compares a declared call with its entry in `calls.txt`, whose first lines describe the format.

use bytes::Bytes;
use data_encoding::HEXLOWER;
use serde_json::Value;

use super::{Call, CallError, Encoding, HandlerError, Hold, Many, Then, Tunnel};

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/calls.txt");

/// Decodes a frame, and encodes its message again.
type RoundTrip = fn(Bytes) -> Result<Bytes, CallError>;

/// One direction of a call.
pub trait Frames {
    /// Returns one function for each encoding, in the order of the frames.
    fn round_trips() -> Vec<RoundTrip> {
        Vec::new()
    }
}

impl Frames for Hold {}

impl Frames for Tunnel {}

impl<E: Encoding> Frames for E {
    fn round_trips() -> Vec<RoundTrip> {
        if E::HAS_FRAME { vec![round_trip::<E>] } else { Vec::new() }
    }
}

impl<E: Encoding> Frames for Many<E> {
    fn round_trips() -> Vec<RoundTrip> {
        E::round_trips()
    }
}

impl<E: Encoding, Rest: Frames> Frames for Then<E, Rest> {
    fn round_trips() -> Vec<RoundTrip> {
        [E::round_trips(), Rest::round_trips()].concat()
    }
}

fn round_trip<E: Encoding>(frame: Bytes) -> Result<Bytes, CallError> {
    if frame.len() > E::LIMIT {
        return Err(crate::ChannelError::TooLarge(frame.len()).into());
    }
    E::encode(&E::decode(frame)?)
}

/// Fails unless the call has an entry with its number and callers, and reproduces a sample for each of its encodings.
pub fn check<Q: Frames, R: Frames>(call: Call<Q, R>) -> Result<(), HandlerError> {
    check_against(call, &stored()?)
}

pub(super) fn stored() -> std::io::Result<String> {
    std::fs::read_to_string(PATH)
}

pub(super) fn check_against<Q: Frames, R: Frames>(call: Call<Q, R>, stored: &str) -> Result<(), HandlerError> {
    let heading = format!("{:?} {:#05x} {} {:?}", call.protocol, call.method.0, call.name, call.callers);
    let mut lines = stored.lines().filter(|line| !line.starts_with('#'));
    lines.find(|line| *line == heading).ok_or_else(|| format!("calls.txt has no entry `{heading}`"))?;

    let entry = lines.take_while(|line| !line.is_empty());
    let mut samples: Vec<_> = entry.map(|line| line.split_once(' ').unwrap_or((line, ""))).collect();

    for (arrow, round_trips) in [(">", Q::round_trips()), ("<", R::round_trips())] {
        for (index, round_trip) in round_trips.into_iter().enumerate() {
            let marker = arrow.repeat(index + 1);
            let frames: Vec<_> = samples.extract_if(.., |(prefix, _)| *prefix == marker).collect();
            if frames.is_empty() {
                return Err(format!("`{heading}` has no `{marker}` sample").into());
            }

            for (_, text) in frames {
                check_frame(text, round_trip).map_err(|error| format!("`{marker} {text}`: {error}"))?;
            }
        }
    }

    match samples.first() {
        Some((marker, _)) => Err(format!("`{heading}` declares no `{marker}` frame").into()),
        None => Ok(()),
    }
}

fn check_frame(text: &str, round_trip: RoundTrip) -> Result<(), HandlerError> {
    let (hex, text) = match text.strip_prefix("hex:") {
        Some(rest) => rest.split_once(' ').unwrap_or((rest, "")),
        None => ("", text),
    };
    let sample = Bytes::from([&HEXLOWER.decode(hex.as_bytes())?, text.as_bytes()].concat());

    let encoded = round_trip(sample.clone())?;
    if encoded == sample {
        return Ok(());
    }

    match (serde_json::from_slice(&encoded), serde_json::from_slice(&sample)) {
        (Ok(new), Ok(old)) if only_adds_fields(&new, &old) => Ok(()),
        _ => Err(format!("is now encoded as {encoded:?}").into()),
    }
}

fn only_adds_fields(new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Object(new), Value::Object(old)) => {
            old.iter().all(|(key, old)| new.get(key).is_some_and(|new| only_adds_fields(new, old)))
        }
        (Value::Array(new), Value::Array(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| only_adds_fields(new, old))
        }
        _ => new == old,
    }
}
