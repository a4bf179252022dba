//! The frames of the [`GOSSIP`](crate::rpc::calls::GOSSIP) call. **Stable wire format:** variants are only appended.

use serde::{Deserialize, Serialize};

use super::Records;
use super::record::RECORD_BYTES_MAX;
use super::transport::MESSAGE_BYTES_MAX;
use crate::NodeId;
use crate::crypto::key::sha256;
use crate::rpc::codec::{self, Malformed};

/// Maximum members that one chitchat exchange covers. Their records always fit into one message.
pub(super) const SCOPE_MAX: usize = 4;

/// What chitchat's digest and delta add to a record, rounded up.
const OVERHEAD_BYTES: usize = 256;

const _: () = assert!(SCOPE_MAX * (RECORD_BYTES_MAX + OVERHEAD_BYTES) <= MESSAGE_BYTES_MAX);

/// Maximum size of a frame, in bytes: one message and its scope.
pub(super) const FRAME_BYTES_MAX: usize = MESSAGE_BYTES_MAX + (1 << 10);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Frame {
    /// The caller's first frame.
    Hello(Summary),
    /// The callee's first frame. Release 0.2.0 closes the stream instead.
    Welcome,
    /// A chitchat message about the records of the members in `scope`.
    Chitchat { scope: Vec<NodeId>, message: Vec<u8> },
}

impl Frame {
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        match codec::decode::<Self, FRAME_BYTES_MAX>(bytes)? {
            Self::Hello(Summary(buckets)) if buckets.is_empty() => Err(Malformed),
            Self::Chitchat { scope, .. } if scope.len() > SCOPE_MAX => Err(Malformed),
            frame => Ok(frame),
        }
    }
}

/// Hashes of the versions that a member holds, in buckets by member ID. It takes two bytes per member, and spares
/// a new link the exchanges about records that both ends have.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Summary(Vec<[u8; 8]>);

impl Summary {
    pub(super) fn of(records: &Records) -> Self {
        Self::with_buckets(records, records.len() / SCOPE_MAX + 1)
    }

    /// Returns those of `members` whose version in `records` may differ from the summarized one.
    pub(super) fn differences(&self, records: &Records, members: impl Iterator<Item = NodeId>) -> Vec<NodeId> {
        let ours = Self::with_buckets(records, self.0.len());
        members.filter(|id| self.0[self.bucket_of(*id)] != ours.0[self.bucket_of(*id)]).collect()
    }

    fn with_buckets(records: &Records, count: usize) -> Self {
        let mut summary = Self(vec![[0; 8]; count]);
        for (id, record) in records {
            let bucket = summary.bucket_of(*id);
            let hash = sha256(&[&summary.0[bucket], &id.0.to_le_bytes(), &record.version().to_le_bytes()]);
            summary.0[bucket].copy_from_slice(&hash[..8]);
        }
        summary
    }

    fn bucket_of(&self, member: NodeId) -> usize {
        (member.0 % self.0.len() as u64) as usize
    }
}
