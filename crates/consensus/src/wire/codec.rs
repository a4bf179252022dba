//! Encodes the versioned types in [`crate::wire`] as one version byte followed by bincode. This is the only module that
//! uses bincode.
//!
//! Decoding rejects unknown versions, trailing bytes, and lengths above [`net_cluster::channel::FRAME_LIMIT`].

use bytes::Bytes;
use net_cluster::channel::FRAME_LIMIT;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The version that is written. All earlier versions stay readable; see [`crate::wire`].
pub(crate) const VERSION: u8 = 1;

/// An error while decoding bytes from a peer or from disk.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DecodeError {
    /// Written by a newer release.
    #[error("version {0} is unknown, the newest known is {VERSION}")]
    Version(u8),
    /// The bytes are invalid for their version.
    #[error("malformed: {0}")]
    Malformed(String),
}

fn layout() -> impl bincode::config::Config {
    bincode::config::standard().with_limit::<FRAME_LIMIT>()
}

/// Encodes a message in the current version.
pub(crate) fn encode<T: Serialize>(message: &T) -> Bytes {
    let mut bytes = vec![VERSION];
    bincode::serde::encode_into_std_write(message, &mut bytes, layout())
        .expect("serializing a wire type into a vector cannot fail");
    bytes.into()
}

/// Decodes a message.
///
/// # Errors
/// Returns a [`DecodeError`], which is not retryable.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let (&version, rest) = bytes.split_first().ok_or_else(|| DecodeError::Malformed("empty".into()))?;
    if version != VERSION {
        return Err(DecodeError::Version(version));
    }

    match bincode::serde::decode_from_slice(rest, layout()) {
        Ok((message, read)) if read == rest.len() => Ok(message),
        Ok((_, read)) => Err(DecodeError::Malformed(format!("{} bytes too many", rest.len() - read))),
        Err(error) => Err(DecodeError::Malformed(error.to_string())),
    }
}
