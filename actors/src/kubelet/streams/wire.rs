//! The protocol by which API servers request pod streams from nodes: one JSON request frame, one JSON response frame,
//! and then the stream. Fields may be added.

use std::ops::RangeInclusive;

use apiserver::streams::{Command, LogOptions, PodTarget, StreamError};
use serde::{Deserialize, Serialize};

/// The RPC methods of this protocol.
pub(crate) const METHODS: RangeInclusive<u16> = 0x200..=0x203;

/// Maximum request size in bytes. A command may be as long as the system allows, with 128 KiB per argument.
pub(super) const MAX_REQUEST_BYTES: usize = 2 << 20;

/// Maximum size of a stream frame, in bytes.
pub(super) const FRAME_BYTES_MAX: usize = 64 << 10;

/// A stream request. The method determines which fields apply.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct StreamRequest {
    #[serde(rename = "place")]
    pub(super) target: PodTarget,
    pub(super) log: LogOptions,
    pub(super) command: Command,
    pub(super) port: u16,
}

/// The response. On success, the stream follows.
pub(super) type StreamResponse = Result<(), StreamError>;

/// The type of an exec or attach frame. The numbers match the channels of the Kubernetes streaming protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FrameType {
    /// Standard input. An empty frame closes it.
    Stdin,
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
    /// An `Exit`, as JSON. This is the last frame.
    Exit,
    /// A `Size`, as JSON.
    Resize,
}

impl FrameType {
    const ALL: [Self; 5] = [Self::Stdin, Self::Stdout, Self::Stderr, Self::Exit, Self::Resize];

    /// Encodes a frame of this type.
    pub(super) fn frame(self, bytes: &[u8]) -> Vec<u8> {
        [&[self as u8], bytes].concat()
    }

    /// Splits a frame into its type and payload.
    pub(super) fn of(frame: &[u8]) -> Option<(Self, &[u8])> {
        let (number, bytes) = frame.split_first()?;
        Some((*Self::ALL.get(usize::from(*number))?, bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first wire format, which must stay readable.
    const SAMPLE: &str = r#"{"place":{"node":"n","namespace":"d","pod":"p","uid":"u","container":"c"},"log":{"containerId":null,"follow":true,"tail":5,"since":"2026-01-02T03:04:05Z","timestamps":false,"limitBytes":null,"stream":"Stderr"},"command":{"command":["sh"],"stdin":true,"stdout":true,"stderr":false,"tty":true},"port":80}"#;

    #[test]
    fn stored_sample_round_trips() {
        let request: StreamRequest = serde_json::from_str(SAMPLE).expect("a valid request");
        assert_eq!((request.port, request.log.tail), (80, Some(5)));
        assert_eq!(serde_json::to_string(&request).expect("JSON"), SAMPLE);
        let target = PodTarget { address: "10.0.0.1".into(), ..PodTarget::default() };
        let addressed = serde_json::to_string(&StreamRequest { target, ..StreamRequest::default() }).expect("JSON");
        assert!(addressed.contains(r#""container":"","address":"10.0.0.1"}"#), "{addressed}");
        let response: StreamResponse = Err(StreamError::NoContainer("c".into()));
        assert_eq!(serde_json::to_string(&response).expect("JSON"), r#"{"Err":{"NoContainer":"c"}}"#);
    }

    #[test]
    fn frame_type_numbers_are_stable() {
        for (number, part) in FrameType::ALL.into_iter().enumerate() {
            assert_eq!(usize::from(part.frame(b"x")[0]), number);
            assert_eq!(FrameType::of(&part.frame(b"x")), Some((part, &b"x"[..])));
        }
        assert_eq!(FrameType::of(&[9, 1]), None);
        assert_eq!(FrameType::of(&[]), None);
    }
}
