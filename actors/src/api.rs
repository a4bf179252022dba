//! Runs this node's API server while the node is a voter. Who accepts its clients says `api_port.rs`.

pub(crate) mod api_port;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use ::api::address::nth;
use apiserver::ApiServer;
use auth::certificate::Revoked;
use futures::future::BoxFuture;
use membership::{Member, Role, member, trust};
use net_cluster::ca::San;
use net_cluster::pipe::{AcceptStream, PipeStream};
use net_cluster::{KeyFingerprint, NodeId};
use parking_lot::Mutex;
use store::View;
use tracing::info;

use crate::context::{Context, Serving};
use crate::kubelet::streams::Nodes;
use crate::monitoring::records::Archives;
use crate::pki::secrets::{CERTIFICATE_VALIDITY, Secrets};
use crate::{monitoring::metrics, pki::cluster_key};
use supervisor::{Error, Next, Rules, Work};

/// Looked at although nothing was heard.
const PERIOD: Duration = Duration::from_secs(10);

/// How the host treats [`Api`].
pub fn rules() -> Rules<()> {
    Rules { name: "api", deadline: Duration::from_secs(30), resync: Some((PERIOD, vec![()])) }
}

/// See the file's head.
pub struct Api {
    context: Arc<Context>,
    /// What the present server goes by.
    terms: Mutex<Terms>,
    /// When it was issued.
    issued: Mutex<SystemTime>,
    /// In which term that was last done, and with which authorities.
    bootstrapped: Mutex<Option<(u64, String)>>,
}

/// What an API server is told anew about when it changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Terms {
    /// Names that its certificate carries.
    names: BTreeSet<String>,
    /// Authorities and keys.
    edition: Vec<KeyFingerprint>,
    /// Client certificates that count no more.
    revoked: Revoked,
}

impl Api {
    /// Serves the node of this context.
    pub fn new(context: Arc<Context>) -> Self {
        Self { context, terms: Mutex::default(), issued: SystemTime::UNIX_EPOCH.into(), bootstrapped: Mutex::default() }
    }

    async fn refresh(&self) -> Result<Next, Error> {
        let view = self.context.view().await?;
        let voter = member::member(&view, self.context.id()).is_some_and(|member| member.role == Role::Voter);
        let key = self.context.cluster_key.borrow().clone();
        let (true, Some(key)) = (voter, key) else {
            self.stop();
            return Ok(Next::Done);
        };
        let key = cluster_key::keep(&self.context, &view, key).await?;
        let secrets = Secrets::open(&view, &key)?;
        self.start(&view, &secrets)?;
        self.bootstrap(&secrets).await?;
        Ok(Next::Done)
    }

    fn stop(&self) {
        if let Some(server) = self.context.api.send_replace(None) {
            info!("API server ends: this node votes no longer");
            tokio::spawn(async move { server.drain().await });
        }
        *self.terms.lock() = Terms::default();
    }

    /// Starts the server, or tells it anew what it goes by where that has changed or its certificate ages.
    fn start(&self, view: &View, secrets: &Secrets) -> Result<(), Error> {
        let (mut names, now) = (names(view, &self.context.members(view)), clock::system());
        let settings = settings(view, &self.context);
        names.insert(settings.advertised_host().to_owned());
        let revoked = Revoked { users: trust::revoked_users(view), certificates: trust::revoked_certificates(view) };
        let terms = Terms { names, edition: secrets.edition(now), revoked };
        if *self.terms.lock() == terms && fresh(*self.issued.lock(), now) {
            return Ok(());
        }
        let sans = terms.names.iter().map(|name| san(name)).collect();
        let secrets = secrets.for_api_server(&self.context.name, sans, terms.revoked.clone(), now)?;
        let running = self.context.api.borrow().clone();
        match running {
            Some(running) => running.server.set_serving(&secrets)?,
            None => {
                let server = ApiServer::new(self.context.raft.clone(), settings, &secrets)?;
                server.reach(Arc::new(Nodes::new(self.context.clone())));
                server.recall(Arc::new(Archives::new(self.context.clone())));
                let collector = metrics::collector(self.context.clone());
                server.metrics().register(|registry| registry.register_collector(collector));
                self.context.api.send_replace(Some(Serving::start(server)));
                info!(listen = %self.context.config.api_listen, "API server runs");
            }
        }
        (*self.terms.lock(), *self.issued.lock()) = (terms, now);
        Ok(())
    }

    /// Once in each term that this node leads, and with other authorities: what every cluster must hold.
    async fn bootstrap(&self, secrets: &Secrets) -> Result<(), Error> {
        let Some(term) = self.context.leading() else { return Ok(()) };
        let (server, wanted) = (self.context.api.borrow().clone(), Some((term, secrets.api_authority_pem())));
        if let Some(server) = server.filter(|_| *self.bootstrapped.lock() != wanted) {
            server.server.bootstrap(&secrets.api_authority_pem()).await?;
            *self.bootstrapped.lock() = wanted;
        }
        Ok(())
    }
}

impl Work for Api {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.refresh())
    }
}

/// Whether a certificate of then need not be issued anew: neither near its end, nor from a future that the clock has left.
fn fresh(issued: SystemTime, now: SystemTime) -> bool {
    now.duration_since(issued).is_ok_and(|age| age < CERTIFICATE_VALIDITY / 2)
}

/// The operator's settings, with the cluster's ranges and the address that others know this node by.
fn settings(view: &View, context: &Context) -> apiserver::Config {
    let ranges = member::cluster(view).map(|cluster| cluster.service_ranges).unwrap_or_default();
    let mut settings = context.config.api.clone();
    if !ranges.is_empty() {
        settings.service_ranges = ranges.iter().map(ToString::to_string).collect();
    }
    if settings.advertise_address.is_empty() {
        let own = member::member(view, context.id());
        let address = own.and_then(|member| member.api_addresses.first().map(ToString::to_string));
        settings.advertise_address = address.unwrap_or_default();
    }
    settings
}

/// Names and addresses clients may call any member by: the connection may end on this voter.
fn names(view: &View, members: &[Arc<Member>]) -> BTreeSet<String> {
    let domain = member::cluster(view).map(|cluster| cluster.domain).unwrap_or_default();
    let fixed = ["localhost", "127.0.0.1", "::1", "kubernetes", "kubernetes.default", "kubernetes.default.svc"];
    let mut names: BTreeSet<String> = fixed.map(str::to_owned).into();
    names.insert(format!("kubernetes.default.svc.{domain}"));
    let services = member::cluster(view).map(|cluster| cluster.service_ranges).unwrap_or_default();
    names.extend(services.iter().map(|range| nth(range.network(), 1).to_string()));
    for Member { name, addresses, api_addresses, .. } in members.iter().map(Arc::as_ref) {
        names.insert(name.clone());
        names.extend(addresses.iter().chain(api_addresses).map(|address| address.ip().to_string()));
    }
    names
}

fn san(name: &str) -> San {
    name.parse::<IpAddr>().map_or_else(|_| San::Dns(name.into()), San::Ip)
}

/// The voter's side of a pipe.
#[derive(Debug)]
pub struct Piped(pub Arc<Context>);

impl AcceptStream for Piped {
    fn is_open(&self) -> bool {
        self.0.api.borrow().as_ref().is_some_and(|serving| !serving.is_ending())
    }

    fn accept(&self, _: NodeId, stream: PipeStream) -> BoxFuture<'static, ()> {
        let server = self.0.api.borrow().clone();
        Box::pin(async move {
            if let Some(server) = server {
                server.server.serve_stream(stream, None).await;
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_certificate_is_renewed_long_before_it_ends_and_when_the_clock_is_set_back() {
        let (issued, day) = (SystemTime::UNIX_EPOCH + CERTIFICATE_VALIDITY * 50, Duration::from_secs(86_400));
        assert!(fresh(issued, issued) && fresh(issued, issued + day * 180));
        assert!(!fresh(issued, issued + day * 183) && !fresh(issued, issued - day));
    }
}
