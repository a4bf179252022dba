//! Runs this node's API server while the node is a voter. `ApiPort` accepts its client connections.

pub mod lint;
pub(crate) mod listener;
pub mod manifests;
pub mod names;
pub(crate) mod tls_sans;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use apiserver::ApiServer;
use apiserver::http::handshake::Remote;
use auth::certificate::Revoked;
use futures::future::BoxFuture;
use image_sharing::push::PushedImages;
use membership_core::{Role, member, trust};
use monitoring::history::{self, HistoryClient};
use monitoring::metrics;
use monitoring::shed_connections::ShedConnections;
use net_cluster::ca::San;
use net_cluster::pipe::{AcceptStream, PipeStream};
use net_cluster::{Endpoint, KeyFingerprint, NodeId};
use node_base::handles::{ClusterKey, LocalApi, LocalNode, Members, Serving, Store};
use node_base::secrets::{CERTIFICATE_VALIDITY, Secrets};
use parking_lot::Mutex;
use pki::{cluster_key, rotation};
use store::View;
use supervisor::{Error, Mailbox, Next, Rules, Work};
use tokio::sync::watch;
use tracing::{debug, info};

use crate::kubelet::streams::NodeStreams;

/// Resync interval.
const PERIOD: Duration = Duration::from_secs(10);

/// Returns the supervision settings for [`Api`].
pub fn rules() -> Rules<()> {
    Rules { name: "api", deadline: Duration::from_secs(30), resync: Some((PERIOD, vec![()])) }
}

#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) node: LocalNode,
    pub(crate) store: Store,
    pub(crate) members: Members,
    pub(crate) endpoint: Endpoint,
    pub(crate) cluster_key: ClusterKey,
    pub(crate) key_keeper: Mailbox<cluster_key::Keeper>,
    pub(crate) backends: Backends,
    pub(crate) api: LocalApi,
    pub(crate) api_sender: watch::Sender<Option<Serving>>,
}

/// The parts of the node that the API server calls.
#[derive(Clone)]
pub(crate) struct Backends {
    pub(crate) node_streams: NodeStreams,
    pub(crate) history: history::Handles,
    pub(crate) images: image_sharing::Handles,
    pub(crate) metrics: metrics::Handles,
}

impl Backends {
    fn install(self, server: &ApiServer) {
        server.set_dashboard(dashboard::handle);
        server.set_linter(lint::lint);
        server.set_ingress_mutator(lint::ingress_classes::retain_protected);
        server.set_kubelets(Arc::new(self.node_streams));
        server.set_monitoring_backend(Arc::new(HistoryClient::new(self.history)));
        server.set_image_backend(Arc::new(PushedImages { handles: self.images }));

        let collector = metrics::collector(self.metrics);
        server.metrics().register(|registry| registry.register_collector(collector));
        server.metrics().register(|registry| registry.register_collector(Box::new(ShedConnections)));
    }
}

/// The actor that starts, reconfigures and stops the API server. The server keeps running while the actor restarts.
pub struct Api {
    handles: Handles,
    /// The TLS and authentication settings of the running server.
    serving_settings: Mutex<ServingSettings>,
    /// When the serving certificate was issued.
    issued: Mutex<SystemTime>,
    last_bootstrap: Mutex<Option<Bootstrap>>,
}

/// The inputs whose change requires creating the cluster's default objects again.
#[derive(PartialEq)]
struct Bootstrap {
    term: u64,
    ca_bundle: String,
}

/// Settings whose change requires reconfiguring the API server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ServingSettings {
    /// Subject alternative names of the serving certificate.
    names: BTreeSet<String>,
    /// Fingerprints of the CAs and keys in use.
    fingerprints: Vec<KeyFingerprint>,
    /// The certificates of the CAs, which can be renewed without a new key.
    authorities: Vec<Vec<u8>>,
    /// Revoked client certificates.
    revoked: Revoked,
}

impl Api {
    pub(crate) fn new(handles: Handles) -> Self {
        Self {
            handles,
            serving_settings: Mutex::default(),
            issued: SystemTime::UNIX_EPOCH.into(),
            last_bootstrap: Mutex::default(),
        }
    }

    fn serving(&self) -> Option<Serving> {
        self.handles.api_sender.borrow().clone()
    }

    /// Starts or reconfigures the API server on a voter that has the cluster key, and stops it on any other node.
    async fn refresh(&self) -> Result<Next, Error> {
        if self.should_yield() {
            self.stop("a disk of this node hangs");
            return Ok(Next::Done);
        }

        let Handles { store, members, endpoint, key_keeper, .. } = &self.handles;
        let view = store.view().await?;
        let is_voter = member::member(&view, store.id()).is_some_and(|member| member.role == Role::Voter);
        let key = if is_voter { self.handles.cluster_key.get() } else { None };
        let Some(key) = key else {
            self.stop("this node is no longer a voter");
            return Ok(Next::Done);
        };

        let key = cluster_key::sync(key_keeper, members, endpoint, &view, key).await?;
        let secrets = Secrets::open(&view, &key)?;

        self.start(&view, &secrets)?;
        self.audit_spooled().await;
        self.bootstrap(&view, &secrets).await?;

        // A failure must not delay the next run, which may have a revocation to apply.
        if let Err(error) = rotation::usage::save(store, &self.handles.api).await {
            debug!(%error, "failed to record the users of the old CAs");
        }
        Ok(Next::Done)
    }

    /// Records the actions from the time when the server was not running.
    async fn audit_spooled(&self) {
        if let Some(serving) = self.serving()
            && !serving.is_draining()
        {
            // The file is small and rarely exists, so an idle node does not start a thread for it.
            serving.server.audit_encoded(&node_base::audit::spool::take(&self.handles.node.config.data_dir)).await;
        }
    }

    /// Returns whether this voter should stop its API server because its disk hangs and another voter works. It falls
    /// behind but still receives the leader's heartbeats, so its watches would stay open without events. The leader
    /// never yields, because its controllers need the local server.
    fn should_yield(&self) -> bool {
        let Handles { store, members, .. } = &self.handles;

        members.liveness.has_hung_disk(members.local_id)
            && store.leading().is_none()
            && members.peers.load().voters().any(|voter| members.liveness.is_working(voter.id))
    }

    fn stop(&self, reason: &str) {
        if let Some(server) = self.handles.api_sender.send_replace(None) {
            info!("stopping the API server: {reason}");
            // Draining waits for open requests, which must not count against this actor's deadline.
            tokio::spawn(async move { server.drain().await });
        }
        *self.serving_settings.lock() = ServingSettings::default();
    }

    /// Starts the server, or reconfigures it if its settings changed or its certificate is due for renewal.
    fn start(&self, view: &View, secrets: &Secrets) -> Result<(), Error> {
        let Handles { node, store, members, backends, api_sender, .. } = &self.handles;
        let now = clock::system();
        let settings = settings(view, node);
        let names = names::with_members(view, &node.config, members.in_view(view).iter().map(Arc::as_ref));

        let revoked = Revoked { users: trust::revoked_users(view), certificates: trust::revoked_certificates(view) };
        let authorities = secrets.dated_authorities().map(|(_, ca)| ca.certificate().to_vec()).into();
        let desired = ServingSettings { names, fingerprints: secrets.fingerprints(now), authorities, revoked };
        if *self.serving_settings.lock() == desired && is_fresh(*self.issued.lock(), now) {
            return Ok(());
        }

        let sans = desired.names.iter().map(|name| san(name)).collect();
        let secrets = secrets.for_api_server(&node.name, sans, desired.revoked.clone(), now)?;
        match self.serving() {
            Some(running) => running.server.set_serving(&secrets)?,
            None => {
                let server = ApiServer::new(store.raft.clone(), settings, &secrets)?;
                backends.clone().install(&server);
                api_sender.send_replace(Some(Serving::start(server)));
                info!(listen = %node.config.api_listen, "API server started");
            }
        }

        *self.serving_settings.lock() = desired;
        *self.issued.lock() = now;
        Ok(())
    }

    /// Creates the objects that every cluster must have. Runs on the leader once per term, and again when the CAs
    /// change. In between, only restores deleted system objects.
    async fn bootstrap(&self, view: &View, secrets: &Secrets) -> Result<(), Error> {
        let Some(term) = self.handles.store.leading() else { return Ok(()) };
        let Some(serving) = self.serving() else { return Ok(()) };

        let desired = Bootstrap { term, ca_bundle: secrets.api_authority_pem() };
        if self.last_bootstrap.lock().as_ref() == Some(&desired) {
            return Ok(serving.server.restore_system_objects(view, &desired.ca_bundle).await?);
        }

        serving.server.bootstrap(&desired.ca_bundle).await?;
        // Cancelling this token signals that the bootstrap is complete.
        serving.bootstrapped.cancel();
        *self.last_bootstrap.lock() = Some(desired);
        Ok(())
    }
}

impl Work for Api {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.refresh())
    }
}

/// Returns whether a certificate issued at `issued` needs no renewal: it is in the first half of its lifetime, and the
/// clock has not moved back before it.
fn is_fresh(issued: SystemTime, now: SystemTime) -> bool {
    now.duration_since(issued).is_ok_and(|age| age < CERTIFICATE_VALIDITY / 2)
}

/// Returns the operator's settings, completed with the cluster's Service ranges and this node's advertised address.
fn settings(view: &View, node: &LocalNode) -> apiserver::Config {
    let ranges = member::cluster(view).map(|cluster| cluster.service_ranges).unwrap_or_default();
    let mut settings = node.config.api.clone();
    settings.audit_log.directory = Some(node.config.audit_dir());

    if !ranges.is_empty() {
        settings.service_ranges = ranges.iter().map(ToString::to_string).collect();
    }

    if settings.advertise_address.is_empty() {
        let local = member::member(view, node.id());
        let address = local.and_then(|member| member.api_addresses.first().map(ToString::to_string));
        settings.advertise_address = address.unwrap_or_default();
    }
    settings
}

fn san(name: &str) -> San {
    name.parse::<IpAddr>().map_or_else(|_| San::Dns(name.into()), San::Ip)
}

/// Serves API connections that other nodes relay to this voter.
#[derive(Debug)]
pub(crate) struct PipeAcceptor {
    pub(crate) api: LocalApi,
    pub(crate) members: Members,
}

impl AcceptStream for PipeAcceptor {
    fn is_open(&self) -> bool {
        self.api.borrow().as_ref().is_some_and(|serving| !serving.is_draining())
    }

    fn accept(&self, from: NodeId, stream: PipeStream) -> BoxFuture<'static, ()> {
        let server = self.api.get();
        // As behind a TCP load balancer, the audit log shows the node that forwarded the connection.
        let peers = self.members.peers.load();
        let address = peers.iter().find(|peer| peer.id == from).and_then(|peer| peer.addresses.first().copied());

        Box::pin(async move {
            if let Some(server) = server {
                server.server.serve_stream(Box::new(stream), address.map_or(Remote::Unknown, Remote::Client)).await;
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renews_serving_certificate_early_and_after_clock_rollback() {
        let issued = SystemTime::UNIX_EPOCH + CERTIFICATE_VALIDITY * 50;
        let day = Duration::from_secs(86_400);
        assert!(is_fresh(issued, issued) && is_fresh(issued, issued + day * 180));
        assert!(!is_fresh(issued, issued + day * 183) && !is_fresh(issued, issued - day));
    }
}
