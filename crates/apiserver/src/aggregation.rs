//! API groups that other servers answer for: which there are, what they offer, and whether they answer. Main type: [`Registry`]. A request for
//! one goes on in [`crate::streams`]. Spec:
//! <https://kubernetes.io/docs/concepts/extend-kubernetes/api-extension/apiserver-aggregation/>.
//!
//! Each API server looks for itself and writes down what has changed: they agree but for moments.

pub(crate) mod proxy;

use std::{cmp::Reverse, sync::Arc, time::Duration};

use api::{
    condition,
    kinds::{
        Kind,
        api_service::{API_SERVICE, AVAILABLE, is_remote},
        read::{is_true, items, text},
        workload::count,
    },
    meta,
    status::Status,
};
use arc_swap::ArcSwap;
use auth::User;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use futures::{StreamExt, future::join_all};
use http::{Request, header};
use http_body_util::Full;
use serde_json::{Value, json};
use store::{Freshness, Scope, View};
use tokio::time::{sleep, timeout};
use tracing::debug;

use crate::{
    client::Client,
    discovery::openapi::Document,
    egress::{Connection, Outside, Trust, exchange, send},
    object, resource_metrics,
    state::ServerState,
    status::ApiError,
    streams::unreachable,
};

/// Between two looks at servers that answer.
const PERIOD: Duration = Duration::from_secs(30);

/// The same while one does not.
const IMPATIENT: Duration = Duration::from_secs(2);

/// How long a server may take to tell what it offers.
const PATIENCE: Duration = Duration::from_secs(5);

/// As whom it is asked for that.
const LOOKS: (&str, &str) = ("system:kube-aggregator", "system:masters");

/// A group and version that another server answers for.
#[derive(Debug)]
pub(crate) struct Remote {
    /// The group.
    pub(crate) group: String,
    /// The version.
    pub(crate) version: String,
    name: String,
    server: Outside,
    spec: Value,
    authority: Vec<u8>,
}

/// What one offers, as discovery tells it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Offer {
    /// The group.
    pub(crate) group: String,
    /// The version.
    pub(crate) version: String,
    /// Its resources and their parts; `None` while it does not answer.
    pub(crate) resources: Option<Vec<Value>>,
    /// What it says of them in OpenAPI, if it does.
    pub(crate) document: Option<Arc<Document>>,
}

/// All of them, as of a moment ago.
#[derive(Debug, Default)]
pub struct Registry(ArcSwap<Vec<Arc<Remote>>>);

impl Registry {
    /// Who answers for a path, if it is not this server.
    pub(crate) fn of(&self, segments: &[String]) -> Option<Arc<Remote>> {
        let [root, group, version, ..] = segments else { return None };
        let all = self.0.load();
        let found = all.iter().find(|one| root == "apis" && one.group == *group && one.version == *version);
        found.cloned()
    }

    /// Goes by the APIServices of this state.
    fn refresh(&self, view: &View) {
        let known = self.0.load();
        let prefix = object::prefix(&API_SERVICE, "");
        let objects = view.range(&prefix, None).map(|record| object::decode(record));
        let mut all: Vec<Arc<Remote>> = objects
            .filter(is_remote)
            .map(|one| {
                let same = known.iter().find(|known| known.name == meta::name(&one) && known.spec == one["spec"]);
                same.cloned().unwrap_or_else(|| Arc::new(Remote::read(&one)))
            })
            .collect();
        let rank = |one: &Remote| (count(&one.spec, "/groupPriorityMinimum"), count(&one.spec, "/versionPriority"));
        all.sort_by_key(|one| (Reverse(rank(one)), one.name.clone()));
        self.0.store(Arc::new(all));
    }
}

impl Remote {
    fn read(one: &Value) -> Self {
        let port = u16::try_from(count(one, "/spec/service/port")).unwrap_or(443);
        let server = Outside::behind(text(one, "/spec/service/namespace"), text(one, "/spec/service/name"), port);
        Self {
            group: text(one, "/spec/group").to_owned(),
            version: text(one, "/spec/version").to_owned(),
            name: meta::name(one).to_owned(),
            server,
            spec: one["spec"].clone(),
            authority: STANDARD.decode(text(one, "/spec/caBundle")).unwrap_or_default(),
        }
    }

    /// As a `Host` header names it.
    pub(crate) fn host(&self) -> String {
        self.server.authority()
    }

    /// Opens a connection on which it believes whom we name.
    ///
    /// # Errors
    /// Why there is none.
    pub(crate) async fn connect(&self, shared: &ServerState) -> Result<Connection, String> {
        let identity = shared.front_proxy.load_full();
        let anybody = is_true(&self.spec, "/insecureSkipTLSVerify");
        let trust = Trust { authority: &self.authority, anybody, identity: identity.as_deref() };
        self.server.connect(shared, trust).await
    }

    /// What it offers: its resources, and their OpenAPI.
    async fn look(&self, shared: &ServerState) -> Result<(Vec<Value>, Option<Arc<Document>>), String> {
        let path = format!("apis/{}/{}", self.group, self.version);
        let list = self.get(shared, &format!("/{path}")).await?;
        let document = self.get(shared, &format!("/openapi/v3/{path}")).await.ok();
        let document = document.map(|document| Arc::new(Document::new(path, &document)));
        Ok((items(&list, "/resources").to_vec(), document))
    }

    /// Reads a path as somebody who may.
    ///
    /// # Errors
    /// What it says, or why it does not answer.
    pub(crate) async fn ask(&self, shared: &ServerState, user: &User, path: &str) -> Result<Value, ApiError> {
        let mut request = Request::get(path)
            .header(header::HOST, self.host())
            .header(header::ACCEPT, "application/json")
            .body(Full::new(Bytes::new()))
            .map_err(|error| ApiError::bad_request(error.to_string()))?;
        *request.headers_mut() = proxy::told(std::mem::take(request.headers_mut()), user);
        let told = timeout(PATIENCE, async { send(self.connect(shared).await?, request).await }).await;
        let (code, body) = told.map_err(|_| unreachable("context deadline exceeded"))?.map_err(unreachable)?;
        if code.is_success() {
            return serde_json::from_slice(&body).map_err(ApiError::internal);
        }
        let status: Result<Status, _> = serde_json::from_slice(&body);
        let unclear = |_| Status::failure(code.as_u16(), "", String::from_utf8_lossy(&body), None);
        Err(status.unwrap_or_else(unclear).into())
    }

    async fn get(&self, shared: &ServerState, path: &str) -> Result<Value, String> {
        let at = format!("failing or missing response from https://{}{path}", self.host());
        let request = Request::get(path)
            .header(header::HOST, self.host())
            .header(header::ACCEPT, "application/json")
            .header("x-remote-user", LOOKS.0)
            .header("x-remote-group", LOOKS.1)
            .body(Full::new(Bytes::new()))
            .map_err(|error| error.to_string())?;
        let told = timeout(PATIENCE, async { exchange(self.connect(shared).await?, request).await }).await;
        let told =
            told.map_err(|_| format!("{at}: context deadline exceeded"))?.map_err(|why| format!("{at}: {why}"))?;
        serde_json::from_slice(&told).map_err(|error| format!("{at}: {error}"))
    }
}

/// Keeps the registry equal to the store, discovery equal to what the servers offer, and their conditions true.
pub(crate) async fn follow(shared: Arc<ServerState>) {
    let scope = Scope { prefix: object::prefix(&API_SERVICE, ""), index: None };
    loop {
        let Ok(view) = shared.storage.read(Freshness::Any).await else {
            sleep(IMPATIENT).await;
            continue;
        };
        shared.aggregation.refresh(&view);
        let news = shared.storage.watch(scope.clone(), view.revision());
        let wait = tokio::select! {
            wait = look(&shared, &view) => wait,
            () = shared.closing.cancelled() => return,
        };
        let changed = async {
            match news {
                Ok(mut news) => _ = news.next().await,
                Err(_) => sleep(IMPATIENT).await,
            }
        };
        let due = async {
            match wait {
                Some(wait) => sleep(wait).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = changed => {}
            () = due => {}
            () = shared.closing.cancelled() => return,
        }
    }
}

/// Asks all of them; tells when to ask again.
async fn look(shared: &Arc<ServerState>, view: &View) -> Option<Duration> {
    let all = shared.aggregation.0.load_full();
    let told = join_all(all.iter().map(|remote| remote.look(shared))).await;
    let mut offers: Vec<Offer> = Vec::new();
    offers.extend(all.iter().zip(&told).map(|(remote, told)| Offer {
        group: remote.group.clone(),
        version: remote.version.clone(),
        resources: told.as_ref().ok().map(|(resources, _)| resources.clone()),
        document: told.as_ref().ok().and_then(|(_, document)| document.clone()),
    }));
    let own = resource_metrics::offer();
    if !offers.iter().any(|offer| (&offer.group, &offer.version) == (&own.group, &own.version)) {
        offers.push(own);
    }
    shared.catalogs.tell(offers);
    for (remote, told) in all.iter().zip(&told) {
        note(shared, view, &remote.name, told.as_ref().err()).await;
    }
    let wait = if told.iter().all(Result::is_ok) { PERIOD } else { IMPATIENT };
    (!all.is_empty()).then_some(wait)
}

/// Writes down whether one answers, where that is news.
async fn note(shared: &Arc<ServerState>, view: &View, name: &str, why: Option<&String>) {
    let Some(record) = view.get(&object::key(&API_SERVICE, "", name)) else { return };
    let mut one = object::decode(record);
    let (status, reason, message) = match why {
        None => ("True", "Passed", "all checks passed"),
        Some(why) if why.contains("not found") => ("False", "ServiceNotFound", why.as_str()),
        Some(why) if why.contains("no endpoints") => ("False", "MissingEndpoints", why.as_str()),
        Some(why) => ("False", "FailedDiscoveryCheck", why.as_str()),
    };
    let told = json!({ "type": AVAILABLE, "status": status, "reason": reason, "message": message });
    tell(shared, &API_SERVICE, &mut one, told).await;
}

/// Sets a condition of an object, where it is another.
pub(crate) async fn tell(shared: &Arc<ServerState>, kind: &'static Kind, one: &mut Value, told: Value) {
    let known = condition::of(one, text(&told, "/type")).map(|known| (&known["status"], &known["reason"]));
    if known == Some((&told["status"], &told["reason"])) {
        return;
    }
    condition::set_in(one, told, clock::now());
    let client = Client::new(shared.clone()).of(User::new("system:apiserver", &["system:masters"]), "mesh");
    // Another server may have been first; then the next look finds it so.
    if let Err(error) = client.update(kind, "status", one).await {
        debug!(%error, name = meta::name(one), "a condition was not written down");
    }
}
