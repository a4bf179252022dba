//! HTTP in from outside: a proxy that sends requests to pods as a [`routing::Table`] says. Main type: [`Proxy`].
//!
//! Who runs it tells it the table, where each Service's endpoints are, and the certificates; each is swapped whole, and requests under way
//! end as they began. Leaves out: a cache and compression.

mod answer;
mod body;
mod certificates;
mod headers;
mod listen;
mod pool;
mod serve;
mod stream;
#[cfg(test)]
mod tests;
mod upstreams;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use ipnet::IpNet;
use routing::Table;
use tokio::sync::Semaphore;

pub use certificates::{CertificateError, Certificates};
use serve::Mode;
pub use upstreams::{Place, Upstreams};

/// Clients' connections at once; more wait to be accepted. Each may take a second descriptor to a pod, and a process has 20,000.
const CONNECTIONS_MAX: usize = 8192;

/// Copies of requests to mirrors at once; more are left out.
const COPIES_MAX: usize = 256;

/// What every request looks at.
#[derive(Debug)]
struct State {
    table: ArcSwap<Table>,
    upstreams: ArcSwap<Upstreams>,
    certificates: ArcSwap<Certificates>,
    places: Arc<Semaphore>,
    /// Copies of requests under way.
    copies: Arc<Semaphore>,
}

/// See the file's head.
#[derive(Debug)]
pub struct Proxy {
    state: Arc<State>,
    listeners: listen::Listeners,
    /// Where the kernel brings what was sent to Gateways' own addresses.
    translated: Option<u16>,
}

impl Default for Proxy {
    fn default() -> Self {
        Self::marked(None)
    }
}

impl Proxy {
    /// One whose listening sockets have this mark (`SO_MARK`), by which the kernel's rules know them.
    #[must_use]
    pub fn marked(mark: Option<u32>) -> Self {
        let state = Arc::new(State {
            table: ArcSwap::default(),
            upstreams: ArcSwap::default(),
            certificates: ArcSwap::default(),
            places: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
            copies: Arc::new(Semaphore::new(COPIES_MAX)),
        });
        Self { listeners: listen::Listeners::new(state.clone(), mark), state, translated: None }
    }

    /// One that serves Gateways' own addresses, which the kernel translates to this port (DNAT).
    #[must_use]
    pub fn translated_to(self, port: u16) -> Self {
        Self { translated: Some(port), ..self }
    }

    /// Routes by this table from now on, and listens where it says, but for ports that are others'. Returns those that could not be had,
    /// and why: to be asked for again by the next call.
    pub async fn route(&self, table: Table, others: &BTreeSet<u16>) -> BTreeMap<u16, io::Error> {
        let own = table.ports().map(|(port, _)| (port, if table.is_secure(port) { Mode::Tls } else { Mode::Plain }));
        let translated = self.translated.filter(|_| table.has_addresses()).map(|port| (port, Mode::Translated));
        let wanted = own.chain(translated).filter(|(port, _)| !others.contains(port)).collect();
        self.state.table.store(Arc::new(table));
        self.listeners.serve(wanted).await
    }

    /// Sends requests to these endpoints from now on. Those that were there before keep their connections; what waits for one that
    /// went from these ranges is asked of others, since its machine is dead.
    pub fn reach(&self, places: BTreeMap<(routing::Name, routing::Port), Vec<Place>>, dead: &[IpNet]) {
        let before = self.state.upstreams.load_full();
        let next = Arc::new(before.next(places));
        self.state.upstreams.store(next.clone());
        before.give_up(&next, dead);
    }

    /// Shows these certificates from now on.
    pub fn certify(&self, certificates: Certificates) {
        self.state.certificates.store(Arc::new(certificates));
    }

    /// Takes no new connection, and gives requests under way so long to end.
    pub async fn drain(&self, limit: Duration) {
        self.listeners.drain(limit).await;
    }
}
