//! The router's parsers, for [`crate::fuzz`].

use futures::FutureExt;

use super::tcp::read_frame;
use super::wire::{Envelope, Signal};

/// Parses the bytes as an envelope, a signal and a TCP frame. Returns whether they are any of these.
pub(crate) fn parse(mut bytes: &[u8]) -> bool {
    let envelope = Envelope::read(bytes).inspect(|envelope| assert!(bytes.starts_with(&envelope.to_bytes())));
    let signal = Signal::decode(bytes).ok();
    let frame = read_frame(&mut bytes).now_or_never().and_then(Result::ok);
    let frame = frame.inspect(|(datagrams, stride)| assert!(datagrams.chunks(*stride).count() > 0));
    envelope.is_some() || signal.is_some() || frame.is_some()
}
