//! Relays bytes between two streams. Most WebSockets are idle, so a tunnel has a buffer only while a receiver is slow.

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, sleep};

use crate::buffers::TUNNEL_BUFFER;

/// Runs until both sides have closed, or neither has sent anything for `idle_timeout`.
pub(crate) async fn relay(
    client: &mut (impl AsyncRead + AsyncWrite + Unpin),
    backend: &mut (impl AsyncRead + AsyncWrite + Unpin),
    idle_timeout: Option<Duration>,
) -> io::Result<()> {
    let mut upload = Direction::default();
    let mut download = Direction::default();
    let mut idle = pin!(sleep(idle_timeout.unwrap_or_default()));

    poll_fn(|cx| {
        let received_before = upload.received + download.received;
        let uploaded = upload.poll_copy(cx, client, backend)?;
        let downloaded = download.poll_copy(cx, backend, client)?;
        if uploaded.is_ready() && downloaded.is_ready() {
            return Poll::Ready(Ok(()));
        }

        // As in nginx, data in either direction restarts the timeout.
        let Some(idle_timeout) = idle_timeout else { return Poll::Pending };
        if upload.received + download.received > received_before {
            idle.as_mut().reset(Instant::now() + idle_timeout);
        }
        idle.as_mut().poll(cx).map(|()| Err(io::ErrorKind::TimedOut.into()))
    })
    .await
}

#[derive(Default)]
struct Direction {
    stage: Stage,
    /// The total, in bytes.
    received: u64,
}

#[derive(Default)]
enum Stage {
    #[default]
    Reading,
    /// The receiver has yet to accept these bytes.
    Blocked(Bytes),
    Closing,
    Closed,
}

impl Direction {
    /// Copies until `from` ends, and then shuts `to` down for writing.
    fn poll_copy(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut (impl AsyncRead + Unpin),
        to: &mut (impl AsyncWrite + Unpin),
    ) -> Poll<io::Result<()>> {
        let mut from = Pin::new(from);
        let mut to = Pin::new(to);

        loop {
            match &mut self.stage {
                Stage::Reading => self.stage = ready!(self.poll_forward(cx, from.as_mut(), to.as_mut()))?,
                Stage::Blocked(unsent) if unsent.is_empty() => self.stage = Stage::Reading,
                Stage::Blocked(unsent) => match ready!(to.as_mut().poll_write(cx, unsent))? {
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    count => unsent.advance(count),
                },
                Stage::Closing => {
                    ready!(to.as_mut().poll_shutdown(cx))?;
                    self.stage = Stage::Closed;
                }
                Stage::Closed => return Poll::Ready(Ok(())),
            }
        }
    }

    /// Passes one read on through the stack, and returns the next stage.
    fn poll_forward(
        &mut self,
        cx: &mut Context<'_>,
        from: Pin<&mut impl AsyncRead>,
        to: Pin<&mut impl AsyncWrite>,
    ) -> Poll<io::Result<Stage>> {
        let mut storage = [MaybeUninit::uninit(); TUNNEL_BUFFER];
        let mut buffer = ReadBuf::uninit(&mut storage);
        if from.poll_read(cx, &mut buffer)?.is_pending() {
            // A TLS stream may still hold a part of the last write.
            ready!(to.poll_flush(cx))?;
            return Poll::Pending;
        }

        let bytes = buffer.filled();
        if bytes.is_empty() {
            return Poll::Ready(Ok(Stage::Closing));
        }
        self.received += bytes.len() as u64;

        let unsent = match to.poll_write(cx, bytes)? {
            Poll::Ready(count) => &bytes[count..],
            Poll::Pending => bytes,
        };
        Poll::Ready(Ok(if unsent.is_empty() { Stage::Reading } else { Stage::Blocked(Bytes::copy_from_slice(unsent)) }))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, BufWriter, duplex};

    use super::*;

    #[tokio::test]
    async fn relays_to_a_slow_receiver_and_after_a_half_close() {
        let (mut client, mut near) = duplex(1 << 20);
        let (mut far, mut backend) = duplex(100);
        let tunnel = tokio::spawn(async move { relay(&mut near, &mut far, None).await });

        let sent: Vec<u8> = (0..=250).cycle().take(5 * TUNNEL_BUFFER).collect();
        client.write_all(&sent).await.unwrap();
        client.shutdown().await.unwrap();

        let mut received = Vec::new();
        backend.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, sent);

        backend.write_u8(7).await.unwrap();
        drop(backend);
        assert_eq!(client.read_u8().await.unwrap(), 7);
        tunnel.await.unwrap().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn data_is_flushed_and_restarts_the_idle_timeout() {
        let limit = Duration::from_secs(60);
        let (mut client, mut near) = duplex(100);
        let (far, mut backend) = duplex(100);
        let tunnel = tokio::spawn(async move { relay(&mut near, &mut BufWriter::new(far), Some(limit)).await });

        for _ in 0..4 {
            tokio::time::advance(limit / 2).await;
            client.write_u8(7).await.unwrap();
            backend.read_u8().await.unwrap();
        }

        let last_data = Instant::now();
        assert_eq!(tunnel.await.unwrap().unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!(last_data.elapsed(), limit);
    }
}
