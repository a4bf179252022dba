//! Connections that outlast a short network drop, for exchanges that cannot be repeated, such as a user's shell.
//!
//! A pooled connection is closed after 5 s without a response, so that its calls can fail over. Such an exchange has
//! nowhere to fail over to. All of those with one member therefore share a second connection with a long idle timeout.
//! That connection closes with its last stream, so it costs an idle cluster nothing.

use std::collections::HashMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, WeakShared};
use parking_lot::Mutex;
use quinn::{Connection, RecvStream};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::{Instant, sleep};

use super::{Dialed, Dialing, Pool, is_usable, unreachable};
use crate::crypto::tls::Expect;
use crate::endpoint::connect::{client_config, connect_member};
use crate::endpoint::transport;
use crate::{Channel, Dial, DialError, Method, NodeId, Protocol};

/// The pause between two dials of a member that does not respond.
const REDIAL_PAUSE: Duration = Duration::from_millis(500);

/// The durable connection to each member. Its streams and the callers that wait for its dial own it.
#[derive(Default)]
pub(super) struct Slots(Mutex<HashMap<NodeId, Slot>>);

type Slot = WeakShared<BoxFuture<'static, Result<Dialed, DialError>>>;

impl Slots {
    /// Returns the established connections, each with its member.
    pub(super) fn connections(&self) -> HashMap<NodeId, Connection> {
        let established = |slot: &Slot| Some(slot.upgrade()?.peek()?.as_ref().ok()?.connection.clone());
        self.0.lock().iter().filter_map(|(member, slot)| Some((*member, established(slot)?))).collect()
    }
}

/// Opens streams that survive a network drop of 8 s. It carries only calls of [`Protocol::Rpc`].
pub struct Durable {
    pub(in crate::endpoint) pool: Arc<Pool>,
    pub(in crate::endpoint) redial_for: Duration,
}

impl std::fmt::Debug for Durable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Durable")
    }
}

impl Durable {
    /// Keeps dialing an unreachable member for this long. By default, the first failure is final.
    #[must_use]
    pub fn redialing_for(self, redial_for: Duration) -> Self {
        Self { redial_for, ..self }
    }

    async fn open_stream(&self, to: NodeId, protocol: Protocol, method: Method) -> Result<Channel, DialError> {
        if protocol != Protocol::Rpc {
            return Err(unreachable(to, format_args!("{protocol:?} has no durable connections")));
        }

        let deadline = Instant::now() + self.redial_for;
        loop {
            let dialing = self.reuse_or_dial(to)?;
            match dialing.clone().await {
                // The member may have been removed during the dial.
                Ok(_) if self.pool.table.load().get(to).is_none() => return Err(DialError::Unknown(to)),
                Ok(dialed) => {
                    let (writer, reader) = Pool::open_stream(&dialed.connection, to, method).await?;
                    return Ok(Channel::new(OwningReader { reader, _connection: dialing }, writer));
                }
                Err(error) if Instant::now() >= deadline => return Err(error),
                Err(_) => sleep(REDIAL_PAUSE).await,
            }
        }
    }

    fn reuse_or_dial(&self, to: NodeId) -> Result<Dialing, DialError> {
        let key = self.pool.table.load().get(to).ok_or(DialError::Unknown(to))?.key;

        let mut slots = self.pool.durable.0.lock();
        if let Some(dialing) = slots.get(&to).and_then(WeakShared::upgrade).filter(is_usable) {
            return Ok(dialing);
        }

        let pool = self.pool.clone();
        let dialing = async move {
            let config = client_config(pool.credentials.clone(), Protocol::Rpc, Expect::Key(key));
            let mut config = config.map_err(|error| unreachable(to, error))?;
            config.transport_config(transport::dialing_durable());

            let connected = connect_member(&pool.endpoint, &config, &pool.table, &pool.hints, &pool.router, to).await;
            Ok(Dialed { connection: connected.map_err(|error| unreachable(to, error))?, heartbeats: None })
        };
        let dialing = dialing.boxed().shared();

        slots.retain(|_, slot| slot.upgrade().is_some());
        slots.extend(dialing.downgrade().map(|slot| (to, slot)));
        Ok(dialing)
    }
}

impl Dial for Durable {
    fn open(&self, to: NodeId, protocol: Protocol, method: Method) -> BoxFuture<'_, Result<Channel, DialError>> {
        self.open_stream(to, protocol, method).boxed()
    }
}

/// The receiving half of a stream, which keeps its connection in its slot.
struct OwningReader {
    reader: RecvStream,
    _connection: Dialing,
}

impl AsyncRead for OwningReader {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        AsyncRead::poll_read(Pin::new(&mut self.get_mut().reader), context, buffer)
    }
}

#[cfg(test)]
mod tests {
    use futures::future::try_join_all;

    use super::*;
    use crate::testing::{Node, authority, introduce, serve_echo, voters, with_timeout};

    async fn open(nodes: &[Node]) -> Result<Channel, DialError> {
        with_timeout(nodes[0].endpoint.durable().open(nodes[1].id(), Protocol::Rpc, Method(1))).await
    }

    #[tokio::test]
    async fn streams_share_a_connection_that_closes_with_the_last_one() {
        let nodes = voters(&authority(), 2);
        serve_echo(&nodes[1].endpoint, Protocol::Rpc);
        let pool = nodes[0].endpoint.durable().pool;

        // More streams than a member may have connections.
        let mut channels = try_join_all((0..40).map(|_| open(&nodes))).await.unwrap();
        for channel in &mut channels {
            channel.send(b"hello").await.unwrap();
            assert!(with_timeout(channel.receive()).await.unwrap().is_some());
        }
        assert_eq!(pool.endpoint.open_connections(), 1);

        drop(channels);
        assert!(pool.durable.connections().is_empty());
        with_timeout(pool.endpoint.wait_idle()).await;
    }

    #[tokio::test]
    async fn removal_of_the_member_ends_its_streams() {
        let nodes = voters(&authority(), 2);
        serve_echo(&nodes[1].endpoint, Protocol::Rpc);
        let mut channel = open(&nodes).await.unwrap();

        // Only the caller learns of the removal.
        introduce(&[&nodes[0]], &[nodes[1].removed()]);
        assert!(with_timeout(channel.receive()).await.is_err());
        assert!(matches!(open(&nodes).await, Err(DialError::Unknown(_))));
    }
}
