//! The encodings of a call's frames. Each names a message type and a size limit.

use std::marker::PhantomData;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::call::CallError;
use super::channel::FRAME_LIMIT;
use super::codec;

/// Converts between a message and one frame.
pub trait Encoding: 'static {
    /// The type that the sender passes and the receiver gets.
    type Message: Send + Sync;

    /// The largest frame that the receiver accepts, in bytes.
    const LIMIT: usize = FRAME_LIMIT;

    /// Whether a frame is sent at all. False only for [`Nothing`].
    const HAS_FRAME: bool = true;

    /// Returns the frame without its length prefix, or [`CallError::Malformed`].
    fn encode(message: &Self::Message) -> Result<Bytes, CallError>;

    /// Parses an untrusted frame, or returns [`CallError::Malformed`].
    fn decode(frame: Bytes) -> Result<Self::Message, CallError>;
}

/// A `T` as bincode, the encoding of new calls. A released `T` can only gain enum variants at the end.
///
/// Bincode cannot decode types that use serde's `flatten`, `tag`, `untagged` or `skip_serializing_if`.
pub struct Bincode<T, const LIMIT: usize = FRAME_LIMIT>(PhantomData<T>);

impl<T: Serialize + DeserializeOwned + Send + Sync + 'static, const LIMIT: usize> Encoding for Bincode<T, LIMIT> {
    type Message = T;
    const LIMIT: usize = LIMIT;

    fn encode(message: &T) -> Result<Bytes, CallError> {
        Ok(codec::encode(message).into())
    }

    fn decode(frame: Bytes) -> Result<T, CallError> {
        codec::decode::<T, LIMIT>(&frame).map_err(|_| CallError::malformed("invalid bincode"))
    }
}

/// A `T` as JSON, for calls that were released with it. `T` can gain optional fields.
pub struct Json<T, const LIMIT: usize = FRAME_LIMIT>(PhantomData<T>);

impl<T: Serialize + DeserializeOwned + Send + Sync + 'static, const LIMIT: usize> Encoding for Json<T, LIMIT> {
    type Message = T;
    const LIMIT: usize = LIMIT;

    fn encode(message: &T) -> Result<Bytes, CallError> {
        serde_json::to_vec(message).map(Bytes::from).map_err(CallError::malformed)
    }

    fn decode(frame: Bytes) -> Result<T, CallError> {
        serde_json::from_slice(&frame).map_err(CallError::malformed)
    }
}

/// Opaque content, such as a part of a log or of an image layer.
pub struct Raw<const LIMIT: usize = FRAME_LIMIT>;

impl<const LIMIT: usize> Encoding for Raw<LIMIT> {
    type Message = Bytes;
    const LIMIT: usize = LIMIT;

    fn encode(message: &Bytes) -> Result<Bytes, CallError> {
        Ok(message.clone())
    }

    fn decode(frame: Bytes) -> Result<Bytes, CallError> {
        Ok(frame)
    }
}

/// An empty frame, such as an acknowledgement.
pub struct Empty<const HAS_FRAME: bool = true>;

/// No frame. The receiver does not wait for anything.
pub type Nothing = Empty<false>;

impl<const HAS_FRAME: bool> Encoding for Empty<HAS_FRAME> {
    type Message = ();
    const LIMIT: usize = 0;
    const HAS_FRAME: bool = HAS_FRAME;

    fn encode((): &()) -> Result<Bytes, CallError> {
        Ok(Bytes::new())
    }

    fn decode(_: Bytes) -> Result<(), CallError> {
        Ok(())
    }
}
