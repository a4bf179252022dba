//! An in-memory cluster API for tests: the real pipeline over an in-memory store, and voters reached over in-memory
//! channels.

#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use api::kinds::Kind;
use api_client::Api;
use api_client::backend::ClusterBackend;
use api_client::server::Server;
use api_json::Value;
use apiserver::{ApiServer, Client, Config, Secrets};
use auth::User;
use auth::certificate::Revoked;
use futures::future::BoxFuture;
use net_cluster::ca::{Ca, CaKind, Profile};
use net_cluster::rpc::Handlers;
use net_cluster::{Caller, Channel, Dial, DialError, KeyPairP256, Method, NodeId, Protocol, Role};
use parking_lot::Mutex;
use rustls_pki_types::PrivatePkcs8KeyDer;
use store::{MemoryStorage, State};

/// A cluster with one store.
pub struct Cluster {
    /// The API server.
    pub server: ApiServer,
    /// An administrator's client.
    pub admin: Client,
    follower: tokio::task::JoinHandle<()>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.follower.abort();
    }
}

/// Returns secrets from a throwaway CA.
fn secrets() -> Secrets {
    let (now, day) = (SystemTime::now(), Duration::from_secs(24 * 3600));
    let authority = Ca::create(CaKind::Api, "test", now).unwrap();
    let issued = authority.issue(&Profile::Server { name: "localhost".into(), sans: Vec::new() }, now, day).unwrap();
    Secrets {
        serving_chain: vec![issued.certificate.into()],
        serving_key: PrivatePkcs8KeyDer::from(issued.key.to_pkcs8()).into(),
        more_serving: Vec::new(),
        client_roots: vec![authority.certificate().to_vec().into()],
        serving_ca_pem: String::new(),
        token_key_pem: KeyPairP256::generate().unwrap().to_pem(),
        more_token_keys_pem: Vec::new(),
        retiring_root: None,
        revoked: Revoked::default(),
        front_proxy: None,
    }
}

impl Cluster {
    /// Starts an empty cluster with the default roles.
    pub async fn start() -> Self {
        let secrets = secrets();
        let storage = MemoryStorage::new(State::default());
        let server = ApiServer::new(Arc::new(storage), Config::default(), &secrets).unwrap();
        server.bootstrap(&secrets.serving_ca_pem).await.unwrap();
        let followed = server.clone();
        let follower = tokio::spawn(async move { followed.run_sync().await });
        let admin = server.client().as_user(User::new("admin", &["system:masters"]), "test");
        Self { server, admin, follower }
    }

    /// Creates an object as the administrator.
    pub async fn create(&self, kind: &Kind, namespace: &str, object: &Value) -> Value {
        self.admin.create(kind, namespace, object).await.unwrap()
    }

    /// Returns an in-process client for the node `n1`.
    pub fn local_api(&self) -> Api {
        let client = self.server.client();
        let dial = Arc::new(FakeVoters::new(Vec::new()));
        let local = Arc::new(move || Some(client.clone()));
        Api::new(Arc::new(ClusterBackend::new("n1".into(), local, dial, Arc::new(Vec::new))))
    }
}

/// Voters behind in-memory channels. `None` is a voter that is not serving the API.
#[derive(Clone)]
pub struct FakeVoters {
    voters: Arc<Mutex<Vec<Handlers>>>,
    /// The tasks of the running calls.
    exchanges: Arc<Mutex<Vec<tokio::task::JoinHandle<()>>>>,
}

impl FakeVoters {
    /// Creates channels to these voters.
    pub fn new(voters: Vec<Option<ApiServer>>) -> Self {
        Self {
            voters: Arc::new(Mutex::new(voters.into_iter().map(member_server).collect())),
            exchanges: Arc::default(),
        }
    }

    /// Returns a client for the node `n1`, which is not a voter.
    pub fn api(&self) -> Api {
        let counted = self.clone();
        let voters = Arc::new(move || (0..counted.voters.lock().len() as u64).map(NodeId).collect());
        Api::new(Arc::new(ClusterBackend::new(
            "n1".into(),
            Arc::new(|| None::<Client>),
            Arc::new(self.clone()),
            voters,
        )))
    }

    /// Replaces or removes a voter's API server.
    pub fn set(&self, voter: usize, server: Option<ApiServer>) {
        self.voters.lock()[voter] = member_server(server);
    }

    /// Aborts all running calls.
    pub fn disconnect_all(&self) {
        self.exchanges.lock().drain(..).for_each(|exchange| exchange.abort());
    }
}

/// Returns a voter's handlers for the calls of the node `n1`.
fn member_server(api: Option<ApiServer>) -> Handlers {
    let name_of = Arc::new(|id: NodeId| (id == NodeId(77)).then(|| "n1".to_owned()));
    let handlers = Handlers::default();
    Server::new(Arc::new(move || api.as_ref().map(ApiServer::client)), name_of).register(&handlers);
    handlers
}

impl Dial for FakeVoters {
    fn open(&self, to: NodeId, protocol: Protocol, method: Method) -> BoxFuture<'_, Result<Channel, DialError>> {
        let caller = Caller::Member(NodeId(77), Role::Worker);
        let call = self.voters.lock()[to.0 as usize].authorize(caller, protocol, method.number()).unwrap();

        let (ours, theirs) = Channel::pair(1 << 20);
        self.exchanges.lock().push(tokio::spawn(call.serve(theirs)));
        Box::pin(async move { Ok(ours) })
    }
}
