//! Decodes a neighbor's chitchat message. **Stable wire format:** that of chitchat 0.11, with the IDs of [`Author`].
//!
//! Chitchat starts to track every node that a digest names, and sends every node that a digest leaves out. Two members
//! may disagree about the membership, so a digest is first made to name exactly the authors that this node knows. Then
//! no peer can invent a member or bring one back, and no message is filled with entries that its receiver must ignore.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

use chitchat::{ChitchatId, ChitchatMessage, Deserializable, Serializable};

use super::entry::NO_VERSION;
use crate::codec::Malformed;
use crate::{KeyFingerprint, NodeId};

/// Maximum size of a message, in bytes. Chitchat aims at the largest UDP payload, and can exceed that by three bytes.
pub(super) const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// Size of a member's line in a digest.
pub(super) const DIGEST_BYTES_PER_MEMBER: usize = 41;

/// A message begins with a magic number, a protocol version and its type.
const HEADER_BYTES: usize = 4;
const TYPE_SYN: u8 = 0;
const TYPE_SYN_ACK: u8 = 1;

/// Chitchat decompresses any number of zstd frames, to 64 KiB each. A genuine frame holds a key and a signature, which
/// do not compress below 128 bytes.
const ZSTD_FRAMES_MAX: usize = MESSAGE_BYTES_MAX / 128;
const ZSTD_MAGIC: [u8; 4] = 0xfd2f_b528_u32.to_le_bytes();

/// Chitchat's name for [`Author::Cluster`]. Members have an empty name, which keeps digests small.
const CLUSTER_NAME: &str = "ca";

/// The signer of an entry. To chitchat, each is a node with one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Author {
    Member(NodeId),
    /// The node CA whose fingerprint begins with this number. After a rotation the cluster is a new author.
    Cluster(u64),
}

impl Author {
    pub(super) fn cluster(authority: KeyFingerprint) -> Self {
        Self::Cluster(authority.0.first_chunk().copied().map_or(0, u64::from_le_bytes))
    }

    pub(super) fn of(id: &ChitchatId) -> Self {
        if id.node_id.is_empty() { Self::Member(NodeId(id.generation_id)) } else { Self::Cluster(id.generation_id) }
    }

    pub(super) fn chitchat_id(self) -> ChitchatId {
        let (name, number) = match self {
            Self::Member(id) => ("", id.0),
            Self::Cluster(number) => (CLUSTER_NAME, number),
        };

        // The address is never dialed. Chitchat only needs different ones to choose from.
        ChitchatId::new(name, number, SocketAddr::from((Ipv4Addr::from(number as u32), 0)))
    }
}

/// A message that chitchat can process.
pub(crate) struct Received {
    pub(super) message: ChitchatMessage,
    /// Whether the sender claims to have decisions of the CA that this node trusts. `None` if there is no digest.
    pub(super) has_decisions: Option<bool>,
}

impl Received {
    /// Returns whether the message can change an entry.
    pub(super) fn has_entries(&self) -> bool {
        match &self.message {
            // An empty delta is only its end marker.
            ChitchatMessage::SynAck { delta, .. } | ChitchatMessage::Ack { delta } => delta.serialized_len() > 1,
            ChitchatMessage::Syn { .. } | ChitchatMessage::BadCluster => false,
        }
    }
}

/// Decodes a message for an instance that tracks `authors`.
pub(crate) fn decode(bytes: &[u8], authors: impl ExactSizeIterator<Item = Author>) -> Result<Received, Malformed> {
    let (header, mut rest) = bytes.split_first_chunk::<HEADER_BYTES>().ok_or(Malformed)?;
    let mut rewritten = header.to_vec();
    let mut has_decisions = None;

    if let [.., TYPE_SYN | TYPE_SYN_ACK] = header {
        let versions = read_digest(&mut rest).map_err(|_| Malformed)?;
        has_decisions = Some(false);

        u16::try_from(authors.len()).map_err(|_| Malformed)?.serialize(&mut rewritten);
        for author in authors {
            let version = versions.get(&author).copied();
            if matches!(author, Author::Cluster(_)) {
                has_decisions = Some(version > Some(NO_VERSION));
            }

            // With the highest version, the sender gets nothing of an author that it does not know.
            write_digest_line(author, version.unwrap_or(u64::MAX), &mut rewritten);
        }
    }

    if memchr::memmem::find_iter(rest, &ZSTD_MAGIC).count() > ZSTD_FRAMES_MAX {
        return Err(Malformed);
    }
    rewritten.extend_from_slice(rest);

    let message = ChitchatMessage::deserialize(&mut &rewritten[..]).map_err(|_| Malformed)?;
    Ok(Received { message, has_decisions })
}

/// Returns the version that the sender has of each author.
fn read_digest(bytes: &mut &[u8]) -> anyhow::Result<BTreeMap<Author, u64>> {
    let mut versions = BTreeMap::new();
    for _ in 0..u16::deserialize(bytes)? {
        let id = ChitchatId::deserialize(bytes)?;
        let _heartbeat = u64::deserialize(bytes)?;
        let _last_gc_version = u64::deserialize(bytes)?;
        versions.insert(Author::of(&id), u64::deserialize(bytes)?);
    }
    Ok(versions)
}

fn write_digest_line(author: Author, version: u64, bytes: &mut Vec<u8>) {
    // Chitchat's heartbeats are unsigned, so they must not count. No key is ever deleted.
    let heartbeat = 0_u64;
    let last_gc_version = 0_u64;

    author.chitchat_id().serialize(bytes);
    heartbeat.serialize(bytes);
    last_gc_version.serialize(bytes);
    version.serialize(bytes);
}
