//! The call that queries another node's history. **Stable wire format.**

use apiserver::monitoring::{NodeQuery, NodeQueryError};
use bytes::Bytes;
use net_cluster::declare_calls;
use net_cluster::rpc::{CallError, Encoding, Hold, Json, Many, Then};

/// Maximum query size in bytes, including filters and namespaces.
const MAX_QUERY_BYTES: usize = 1 << 20;

// The first byte of each frame.
const DATA: u8 = 0;
const ERROR: u8 = 1;
const END: u8 = 2;

declare_calls! {
    /// Queries the callee's logs, events or metrics. An API server has already authorized the user.
    pub(super) RECORDS = Rpc 0x204 for Voters: Then<Json<NodeQuery, MAX_QUERY_BYTES>, Hold> => Many<Frame>;
}

/// One frame of a response. A complete response ends with `Error` or `End`.
pub(super) enum Frame {
    Data(Bytes),
    Error(NodeQueryError),
    End,
}

impl Encoding for Frame {
    type Message = Self;

    fn encode(frame: &Self) -> Result<Bytes, CallError> {
        let bytes = match frame {
            Self::Data(part) => [&[DATA], &part[..]].concat(),
            Self::Error(error) => [&[ERROR], &Json::<NodeQueryError>::encode(error)?[..]].concat(),
            Self::End => vec![END],
        };
        Ok(bytes.into())
    }

    fn decode(frame: Bytes) -> Result<Self, CallError> {
        Ok(match frame.first() {
            Some(&DATA) => Self::Data(frame.slice(1..)),
            Some(&END) => Self::End,
            _ => {
                let error = serde_json::from_slice(frame.get(1..).unwrap_or_default());
                Self::Error(error.unwrap_or_else(|_| NodeQueryError::Failed("the node rejected the query".into())))
            }
        })
    }
}
