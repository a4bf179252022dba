//! The protocol by which API servers request pod streams from nodes: one JSON request frame, one JSON response frame,
//! and then the stream. Fields may be added.

use apiserver::streams::{Command, Exit, LogOptions, PodTarget, Size, StreamError};
use bytes::Bytes;
use net_cluster::declare_calls;
use net_cluster::rpc::{CallError, Encoding, Hold, Json, Many, Raw, Then, Tunnel};
use serde::{Deserialize, Serialize};

/// Maximum request size in bytes. A command may be as long as the system allows, with 128 KiB per argument.
const MAX_REQUEST_BYTES: usize = 2 << 20;

/// Maximum size of a stream frame, in bytes.
pub(super) const FRAME_BYTES_MAX: usize = 64 << 10;

/// See [`LogFrames`].
pub(super) const LOG_MARKER: Bytes = Bytes::new();

declare_calls! {
    /// Reads a container's log.
    pub(super) LOGS = Rpc 0x200 for Voters: Request<Hold> => Response<LogFrames>;

    /// Runs a command in a container.
    pub(super) EXEC = Rpc 0x201 for Voters: Request<Inputs> => Response<Outputs>;

    /// Attaches to a container's main process.
    pub(super) ATTACH = Rpc 0x202 for Voters: Request<Inputs> => Response<Outputs>;

    /// Connects to a pod's port.
    pub(super) PORT_FORWARD = Rpc 0x203 for Voters: Request<Tunnel> => Response<Tunnel>;
}

pub(super) type Request<Rest> = Then<Json<StreamRequest, MAX_REQUEST_BYTES>, Rest>;
pub(super) type Response<Rest> = Then<Json<StreamResponse>, Rest>;

/// A complete log starts and ends with [`LOG_MARKER`], because a stream also ends cleanly if its handler fails or is
/// stopped. Release 0.4.0 sends neither marker, and passes both on as empty parts.
pub(super) type LogFrames = Many<Raw<FRAME_BYTES_MAX>>;

pub(super) type Inputs = Many<Input>;
pub(super) type Outputs = Many<Output>;

/// A stream request. The call determines which fields apply.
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

// The first byte of an exec or attach frame. The numbers match the channels of the Kubernetes streaming protocol.
const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const EXIT: u8 = 3;
const RESIZE: u8 = 4;

/// A frame to a process.
pub(super) enum Input {
    /// Empty content closes standard input.
    Stdin(Bytes),
    Resize(Size),
    /// A frame of a later release, which is skipped.
    Unknown,
}

impl Encoding for Input {
    type Message = Self;

    fn encode(input: &Self) -> Result<Bytes, CallError> {
        Ok(match input {
            Self::Stdin(bytes) => frame(STDIN, bytes),
            Self::Resize(size) => frame(RESIZE, &Json::<Size>::encode(size)?),
            Self::Unknown => Bytes::new(),
        })
    }

    fn decode(frame: Bytes) -> Result<Self, CallError> {
        Ok(match frame.first() {
            Some(&STDIN) => Self::Stdin(frame.slice(1..)),
            Some(&RESIZE) => Self::Resize(Json::<Size>::decode(frame.slice(1..))?),
            _ => Self::Unknown,
        })
    }
}

/// A frame from a process.
pub(super) enum Output {
    Stdout(Bytes),
    Stderr(Bytes),
    /// The last frame.
    Exit(Exit),
    /// A frame of a later release, which is skipped.
    Unknown,
}

impl Encoding for Output {
    type Message = Self;

    fn encode(output: &Self) -> Result<Bytes, CallError> {
        Ok(match output {
            Self::Stdout(bytes) => frame(STDOUT, bytes),
            Self::Stderr(bytes) => frame(STDERR, bytes),
            Self::Exit(exit) => frame(EXIT, &Json::<Exit>::encode(exit)?),
            Self::Unknown => Bytes::new(),
        })
    }

    fn decode(frame: Bytes) -> Result<Self, CallError> {
        Ok(match frame.first() {
            Some(&STDOUT) => Self::Stdout(frame.slice(1..)),
            Some(&STDERR) => Self::Stderr(frame.slice(1..)),
            Some(&EXIT) => Self::Exit(Json::<Exit>::decode(frame.slice(1..))?),
            _ => Self::Unknown,
        })
    }
}

fn frame(frame_type: u8, content: &[u8]) -> Bytes {
    [&[frame_type], content].concat().into()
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
        assert_eq!([STDIN, STDOUT, STDERR, EXIT, RESIZE], [0, 1, 2, 3, 4]);

        for unknown in [Bytes::from_static(&[9, 1]), Bytes::new()] {
            assert!(matches!(Input::decode(unknown.clone()), Ok(Input::Unknown)));
            assert!(matches!(Output::decode(unknown), Ok(Output::Unknown)));
        }
    }
}
