//! The typed halves of a call's stream.
//!
//! A half's type parameter lists the frames that remain in its direction: one frame of an [`Encoding`], [`Many`],
//! [`Then`], [`Hold`] or [`Tunnel`]. A half is unusable after a [`CallError::Channel`], or after a send or receive was
//! cancelled.

use std::marker::PhantomData;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};

use super::call::CallError;
use super::channel;
use super::encoding::Encoding;

/// Any number of frames of one encoding.
pub struct Many<E>(PhantomData<E>);

/// One frame of encoding `E`, followed by `Rest`.
pub struct Then<E, Rest>(PhantomData<(E, Rest)>);

/// No more frames, but the direction stays open. Dropping its [`Sender`] ends the call.
pub struct Hold;

/// Bytes of another protocol, without frames.
pub struct Tunnel;

/// The byte stream under a [`Receiver`].
pub type Reader = Box<dyn AsyncRead + Send + Sync + Unpin>;

/// The byte stream under a [`Sender`].
pub type Writer = Box<dyn AsyncWrite + Send + Sync + Unpin>;

/// The sending half of a call.
#[must_use = "dropping a sender closes its direction"]
pub struct Sender<Frames>(channel::Sender, PhantomData<fn(Frames)>);

/// The receiving half of a call. Dropping it makes the peer's sends fail.
pub struct Receiver<Frames>(channel::Receiver, PhantomData<fn(Frames)>);

impl<Frames> Sender<Frames> {
    pub(super) fn new(sender: channel::Sender) -> Self {
        Self(sender, PhantomData)
    }

    async fn write<E: Encoding>(&mut self, message: &E::Message) -> Result<(), CallError> {
        if E::HAS_FRAME {
            let frame = E::encode(message)?;
            self.0.send(&frame).await?;
        }
        Ok(())
    }

    /// Signals that no more frames follow.
    pub async fn finish(&mut self) -> Result<(), CallError> {
        Ok(self.0.finish().await?)
    }
}

impl<E: Encoding> Sender<E> {
    /// Sends the last message, and finishes.
    pub async fn send(&mut self, message: &E::Message) -> Result<(), CallError> {
        self.write::<E>(message).await?;
        self.finish().await
    }
}

impl<E: Encoding> Sender<Many<E>> {
    /// Sends one more message.
    pub async fn send(&mut self, message: &E::Message) -> Result<(), CallError> {
        self.write::<E>(message).await
    }
}

impl<E: Encoding, Rest> Sender<Then<E, Rest>> {
    /// Sends the first message, and returns the sender of the rest.
    pub async fn send(mut self, message: &E::Message) -> Result<Sender<Rest>, CallError> {
        self.write::<E>(message).await?;
        Ok(Sender::new(self.0))
    }
}

impl Sender<Tunnel> {
    /// Hands the direction over to the tunnelled protocol.
    pub fn into_writer(self) -> Writer {
        self.0.0
    }
}

impl<Frames> Receiver<Frames> {
    pub(super) fn new(receiver: channel::Receiver) -> Self {
        Self(receiver, PhantomData)
    }

    /// Reads one message, or `None` if the peer has finished. An encoding without a frame reads nothing.
    async fn read<E: Encoding>(&mut self) -> Result<Option<E::Message>, CallError> {
        let frame = if E::HAS_FRAME { self.0.receive_within(E::LIMIT).await? } else { Some(Bytes::new()) };
        frame.map(E::decode).transpose()
    }

    /// Wraps the byte stream, for example to observe the progress of a large frame.
    pub fn map_reader(self, wrap: impl FnOnce(Reader) -> Reader) -> Self {
        Self::new(channel::Receiver(wrap(self.0.0)))
    }
}

impl<E: Encoding> Receiver<E> {
    /// Receives the last message.
    pub async fn receive(&mut self) -> Result<E::Message, CallError> {
        self.read::<E>().await?.ok_or(CallError::Closed)
    }
}

impl<E: Encoding> Receiver<Many<E>> {
    /// Receives the next message, or `None` if the peer has finished.
    pub async fn receive(&mut self) -> Result<Option<E::Message>, CallError> {
        self.read::<E>().await
    }
}

impl<E: Encoding, Rest> Receiver<Then<E, Rest>> {
    /// Receives the first message, and returns it with the receiver of the rest.
    pub async fn receive(mut self) -> Result<(E::Message, Receiver<Rest>), CallError> {
        let message = self.read::<E>().await?.ok_or(CallError::Closed)?;
        Ok((message, Receiver::new(self.0)))
    }
}

impl Receiver<Hold> {
    /// Waits until the peer ends the call or disconnects. It is safe to cancel.
    pub async fn closed(&mut self) {
        // The peer sends nothing more, so any result means the end.
        let _ = self.0.receive_within(0).await;
    }
}

impl Receiver<Tunnel> {
    /// Hands the direction over to the tunnelled protocol.
    pub fn into_reader(self) -> Reader {
        self.0.0
    }
}
