//! Relays a backend's response body or upgraded connection to the client.

use std::io;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use http::Response;
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;
use tracing::debug;

use super::ConnectionGuard;
use crate::credentials::client_certificates::RequestLifetime;
use crate::http::body::ReplyBody;
use crate::streams::IDLE_TIMEOUT;
use crate::streams::session::Idle;

/// Read buffer size.
const READ_BYTES: usize = 32 << 10;

/// Streams the backend's response body.
pub(crate) fn body(lifetime: RequestLifetime, mut response: Response<Incoming>) -> ReplyBody {
    let guard = response.extensions_mut().remove::<Arc<ConnectionGuard>>();
    let body = response.into_body();
    if body.is_end_stream() {
        return ReplyBody::from(Vec::new());
    }

    let state = Some((body, lifetime.ended().boxed(), guard));
    let parts = stream::unfold(state, |state| async move {
        let (mut body, mut ended, guard) = state?;
        match next(&mut body, &mut ended).await {
            Ok(part) => part.map(|part| (Ok(part), Some((body, ended, guard)))),
            Err(error) => Some((Err(error), None)),
        }
    });
    ReplyBody::Relayed(parts.boxed())
}

/// Returns the next chunk of a body, or `None` at its end.
async fn next(body: &mut Incoming, ended: &mut BoxFuture<'static, ()>) -> io::Result<Option<Bytes>> {
    loop {
        let frame = tokio::select! {
            frame = timeout(IDLE_TIMEOUT, body.frame()) => frame.map_err(io::Error::from)?,
            () = &mut *ended => return Err(io::Error::other("the server is shutting down, or the client certificate is no longer valid")),
        };
        match frame {
            None => return Ok(None),
            // Trailers are not forwarded.
            Some(frame) => match frame.map_err(io::Error::other)?.into_data() {
                Ok(data) => return Ok(Some(data)),
                Err(_) => continue,
            },
        }
    }
}

/// Joins the client's and the backend's connections once both are upgraded.
pub(crate) fn join(lifetime: RequestLifetime, client: OnUpgrade, mut response: Response<Incoming>) -> ReplyBody {
    let guard = response.extensions_mut().remove::<Arc<ConnectionGuard>>();
    let pod = hyper::upgrade::on(response);

    tokio::spawn(async move {
        let _guard = guard;
        let joined = async {
            let (client, pod) = tokio::try_join!(client, pod).map_err(io::Error::other)?;
            copy_both_ways(TokioIo::new(client), TokioIo::new(pod)).await
        };

        tokio::select! {
            ended = joined => drop(ended.inspect_err(|error| debug!(%error, "upgraded connection failed"))),
            () = lifetime.ended() => {}
        }
    });
    ReplyBody::from(Vec::new())
}

/// Copies in both directions until both sides have closed or the connection is idle for too long.
async fn copy_both_ways(one: impl AsyncRead + AsyncWrite, other: impl AsyncRead + AsyncWrite) -> io::Result<()> {
    let (from_one, to_one) = tokio::io::split(one);
    let (from_other, to_other) = tokio::io::split(other);
    let idle = Idle::new();

    let copying =
        async { tokio::try_join!(copy_one_way(from_one, to_other, &idle), copy_one_way(from_other, to_one, &idle)) };
    tokio::select! {
        ended = copying => ended.map(|_| ()),
        () = idle.expired() => Err(io::ErrorKind::TimedOut.into()),
    }
}

async fn copy_one_way(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    idle: &Idle,
) -> io::Result<()> {
    let mut buffer = BytesMut::with_capacity(READ_BYTES);
    while from.read_buf(&mut buffer).await? > 0 {
        idle.touch();
        to.write_all(&buffer).await?;
        to.flush().await?;
        buffer.clear();
    }
    to.shutdown().await
}
