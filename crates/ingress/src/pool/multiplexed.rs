//! One thread's HTTP/2 connections to an endpoint. Another is opened when each has as many streams as the backend allows,
//! because a stream such as a watch may never end.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Weak};

use http_client::Stream;
use hyper::client::conn::http2::{Builder, Connection as HyperConnection, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::{Connection, IDLE_TIMEOUT, Security};
use crate::body::{Body, Error};
use crate::buffers::{BACKEND_CONNECTION_WINDOW, BACKEND_STREAM_WINDOW};

/// With more streams, clients that do not read could fill the connection's window.
const STREAMS_MAX: usize = (BACKEND_CONNECTION_WINDOW / BACKEND_STREAM_WINDOW / 2) as usize;

type Driver = HyperConnection<TokioIo<Box<dyn Stream>>, Body, TokioExecutor>;

/// Counts as a stream of its connection until it is dropped. A response carries it as an extension.
#[derive(Clone, Default)]
pub(crate) struct StreamSlot(Arc<()>);

/// The connections, oldest first. The lock is held while one is opened, so that concurrent requests share it.
#[derive(Clone, Default)]
pub(super) struct Multiplexed(Arc<tokio::sync::Mutex<Vec<Shared>>>);

struct Shared {
    sender: SendRequest<Body>,
    /// Only this half of hyper's connection knows the backend's limit.
    driver: Weak<Mutex<Driver>>,
    slot: StreamSlot,
    security: Security,
}

impl Multiplexed {
    /// Awaits `connect` only if no connection has a free stream.
    pub(super) async fn checkout(
        &self,
        security: &Security,
        connect: impl Future<Output = Result<Box<dyn Stream>, Error>>,
    ) -> Result<Connection, Error> {
        let mut connections = self.0.lock().await;
        connections.retain(|shared| !shared.sender.is_closed());

        let is_usable = |shared: &&Shared| shared.security == *security && shared.streams() < shared.stream_limit();
        if let Some(shared) = connections.iter().find(is_usable) {
            return Ok(Connection::Http2 { sender: shared.sender.clone(), slot: shared.slot.clone(), is_reused: true });
        }

        let shared = Box::pin(Shared::handshake(connect.await?, security.clone())).await?;
        let connection =
            Connection::Http2 { sender: shared.sender.clone(), slot: shared.slot.clone(), is_reused: false };
        connections.push(shared);

        if connections.len() == 2 {
            tokio::spawn(self.clone().close_unused());
        }
        Ok(connection)
    }

    /// Closes the additional connections as their streams end.
    async fn close_unused(self) {
        loop {
            sleep(IDLE_TIMEOUT).await;

            let mut connections = self.0.lock().await;
            let additional = connections.len().min(1)..;
            connections.extract_if(additional, |shared| shared.streams() == 0).for_each(drop);
            if connections.len() < 2 {
                return;
            }
        }
    }
}

impl Shared {
    async fn handshake(stream: Box<dyn Stream>, security: Security) -> Result<Self, Error> {
        // There are no pings, because a busy backend would miss them, and gRPC servers reject frequent ones.
        let mut builder = Builder::new(TokioExecutor::new());
        builder.initial_stream_window_size(BACKEND_STREAM_WINDOW);
        builder.initial_connection_window_size(BACKEND_CONNECTION_WINDOW);
        // The backend would reject streams above a limit that it has yet to announce.
        builder.initial_max_send_streams(1);

        let (sender, driver) = builder.handshake(TokioIo::new(stream)).await?;
        let driver = Arc::new(Mutex::new(driver));
        let shared = Self { sender, driver: Arc::downgrade(&driver), slot: StreamSlot::default(), security };

        // Senders observe any connection error.
        tokio::spawn(poll_fn(move |cx| Pin::new(&mut *driver.lock()).poll(cx).map(drop)));
        Ok(shared)
    }

    fn streams(&self) -> usize {
        Arc::strong_count(&self.slot.0) - 1
    }

    fn stream_limit(&self) -> usize {
        self.driver.upgrade().map_or(0, |driver| driver.lock().current_max_send_streams().min(STREAMS_MAX))
    }
}
