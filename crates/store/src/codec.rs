//! Encodes wire types as a version byte followed by bincode.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Bytes that the decoder may claim for one message: four times the largest message (see [`crate::wire`]), because
/// small integers are encoded in fewer bytes than they claim.
const CLAIM_LIMIT: usize = 128 << 20;

/// An error while encoding or decoding a message.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    /// The message exceeds the size limit for its type.
    #[error("message of {size} bytes, more than {limit}")]
    TooLarge {
        /// The actual size.
        size: usize,
        /// The size limit.
        limit: usize,
    },
    /// The input is empty.
    #[error("message is empty")]
    Empty,
    /// The message is from a newer release, or is not a message.
    #[error("message has version {0}, this binary supports {1}")]
    Version(u8, u8),
    /// The bytes are invalid for their version.
    #[error("message is malformed")]
    Malformed(#[source] bincode::error::DecodeError),
    /// There are trailing bytes after the message.
    #[error("message has {0} bytes too many")]
    Trailing(usize),
    /// The value cannot be serialized.
    #[error("message cannot be encoded")]
    Encode(#[source] bincode::error::EncodeError),
}

/// Encodes a value with its version byte, in at most `limit` bytes.
pub(crate) fn encode<T: Serialize>(version: u8, limit: usize, value: &T) -> Result<Vec<u8>, CodecError> {
    let mut out = vec![version];
    let config = bincode::config::standard();
    bincode::serde::encode_into_std_write(value, &mut out, config).map_err(CodecError::Encode)?;

    if out.len() > limit {
        return Err(CodecError::TooLarge { size: out.len(), limit });
    }
    Ok(out)
}

/// Decodes all of `bytes` as one message of this version.
pub(crate) fn decode<T: DeserializeOwned>(version: u8, limit: usize, bytes: &[u8]) -> Result<T, CodecError> {
    if bytes.len() > limit {
        return Err(CodecError::TooLarge { size: bytes.len(), limit });
    }

    let (found, content) = bytes.split_first().ok_or(CodecError::Empty)?;
    if *found != version {
        return Err(CodecError::Version(*found, version));
    }

    // Without a limit, a corrupted length would make the decoder allocate that much.
    let config = bincode::config::standard().with_limit::<CLAIM_LIMIT>();
    let (value, used) = bincode::serde::decode_from_slice(content, config).map_err(CodecError::Malformed)?;

    match content.len() - used {
        0 => Ok(value),
        extra => Err(CodecError::Trailing(extra)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_includes_the_version_byte() {
        let bytes = encode(1, 4, &"ab").unwrap();
        assert_eq!(decode::<String>(1, 4, &bytes).unwrap(), "ab");

        assert!(matches!(encode(1, 3, &"ab"), Err(CodecError::TooLarge { size: 4, limit: 3 })));
        assert!(matches!(decode::<String>(1, 3, &bytes), Err(CodecError::TooLarge { size: 4, limit: 3 })));
    }

    #[test]
    fn rejects_other_versions() {
        for version in [0, 2] {
            let bytes = encode(version, 4, &"ab").unwrap();
            assert!(matches!(decode::<String>(1, 4, &bytes), Err(CodecError::Version(found, 1)) if found == version));
        }
    }
}
