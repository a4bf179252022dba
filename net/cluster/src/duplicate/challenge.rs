//! The challenge and its response. **Stable wire format:** a random nonce, and an HMAC-SHA256 tag.

use bytes::Bytes;
use parking_lot::Mutex;
use quinn::Connection;
use ring::hmac;

use crate::crypto::key::sha256;
use crate::rpc::{Bincode, Call, CallError, Raw};
use crate::{Channel, ChannelError, Identity, declare_calls};

/// Maximum size of a challenge or a response, in bytes.
const FRAME_MAX: usize = 256;

/// The random content of a challenge.
pub(crate) type Nonce = [u8; 32];

/// The tag of a response. Only holders of the key can interpret it.
pub(crate) type Tag = Raw<FRAME_MAX>;

declare_calls! {
    /// Requests a tag that proves the callee's key, and shows whether the callee issued the nonce.
    pub(crate) CHALLENGE = Rpc 0x01e for Members: NonceFrame => Tag;

    /// Requests the tag of the machine that the callee reaches under the caller's ID.
    pub(crate) FORWARD_CHALLENGE = Rpc 0x01f for Members: NonceFrame => Tag;
}

/// Encodes a [`Nonce`] as its bytes.
pub(crate) type NonceFrame = Bincode<Nonce, FRAME_MAX>;

/// The holder of the key that responded to a challenge. The values are part of the tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Responder {
    /// The process that issued the challenge.
    Issuer = 0,
    Other = 1,
}

/// Issues challenges, responds to them and verifies the responses.
///
/// A process recognizes itself by its latest nonce. A process ID would not work, because a copy of a running virtual
/// machine has the same one.
pub(super) struct Challenger {
    key: hmac::Key,
    issued: Mutex<Option<Nonce>>,
}

impl Challenger {
    pub(super) fn new(identity: &Identity) -> Self {
        let seed = sha256(&[b"mesh duplicate identity 1", &identity.key().to_pkcs8()]);
        Self { key: hmac::Key::new(hmac::HMAC_SHA256, &seed), issued: Mutex::default() }
    }

    /// Returns a new nonce. Responses to earlier ones must be ignored from now on.
    pub(super) fn issue(&self) -> Nonce {
        *self.issued.lock().insert(rand::random())
    }

    pub(super) fn respond(&self, nonce: &[u8]) -> hmac::Tag {
        let is_issuer = self.issued.lock().is_some_and(|issued| issued == nonce);
        let responder = if is_issuer { Responder::Issuer } else { Responder::Other };
        hmac::sign(&self.key, &message(responder, nonce))
    }

    /// Returns `None` unless a holder of the key made `tag` for this nonce.
    pub(super) fn verify(&self, nonce: &Nonce, tag: &[u8]) -> Option<Responder> {
        let made_tag = |responder: &Responder| hmac::verify(&self.key, &message(*responder, nonce), tag).is_ok();
        [Responder::Issuer, Responder::Other].into_iter().find(made_tag)
    }
}

fn message(responder: Responder, nonce: &[u8]) -> Vec<u8> {
    [&[responder as u8], nonce].concat()
}

/// Sends a challenge on a connection outside the pool, and returns the tag.
pub(super) async fn send(
    connection: &Connection,
    call: Call<NonceFrame, Tag>,
    nonce: &Nonce,
) -> Result<Bytes, CallError> {
    let open = async {
        let (mut writer, reader) = connection.open_bi().await?;
        writer.write_all(&call.method.0.to_le_bytes()).await?;
        Ok(Channel::new(reader, writer))
    };
    let (mut sender, mut receiver) = call.caller_end(open.await.map_err(ChannelError::Broken)?);

    // The callee may have stopped reading already. Any other failure also fails the read.
    let _ = sender.send(nonce).await;
    receiver.receive().await
}
