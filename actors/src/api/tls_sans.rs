//! Adds a node's `--tls-san` names to the cluster's list, from which every voter builds its certificate (ADR 148).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ::api::kinds::config_map::CONFIG_MAP;
use api_json::{Value, json};
use api_views::ConfigMap;
use auth::User;
use controllers::api_address::settings::{ApiSettings, Host, TLS_SANS, TLS_SANS_MAX};
use controllers::api_address::{NAME, NAMESPACE};
use futures::future::BoxFuture;
use membership_core::{NodeId, VoterPreference, member};
use net_cluster::rpc::{Handlers, Json};
use net_cluster::{Endpoint, declare_calls};
use node_base::handles::problems::{Problem, Problems};
use node_base::handles::{LocalApi, LocalNode, Members, Store};
use node_base::requests::{REQUEST_MAX, RequestError};
use serde::{Deserialize, Serialize};
use supervisor::{Error, Next, Rules, Work};
use tokio::time::timeout;
use tracing::{debug, info, warn};

/// The name of the actor, and of its check in `mesh check`.
const CHECK: &str = "tls-sans";

/// Timeout of one call to a voter.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Delay before the next attempt if no voter has responded.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// How long after the node's start a failed attempt is not a problem.
const START_TIME: Duration = Duration::from_secs(30);

pub(crate) const RULES: Rules<()> = Rules { name: CHECK, deadline: Duration::from_secs(120), resync: None };

declare_calls! {
    /// Requests that a name is added to the API server's certificate.
    ADD_TLS_SAN = Rpc 0x028 for Members: Json<String, REQUEST_MAX> => Json<Outcome>;
}

/// The response to [`ADD_TLS_SAN`], sent as JSON.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Outcome {
    Recorded,
    WorkerToken,
    ListFull,
}

#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) node: LocalNode,
    pub(crate) store: Store,
    pub(crate) api: LocalApi,
    pub(crate) members: Members,
    pub(crate) endpoint: Endpoint,
    pub(crate) problems: Arc<Problems>,
}

/// The actor that submits this node's names, once after each start.
pub(crate) struct Publisher {
    handles: Handles,
    is_done: AtomicBool,
}

impl Publisher {
    pub(crate) fn new(handles: Handles) -> Self {
        Self { handles, is_done: AtomicBool::new(false) }
    }

    /// Submits each name, and repeats that until a voter has responded to all. A rejected name becomes a problem and is
    /// not retried.
    async fn publish(&self) -> Next {
        let Handles { node, problems, .. } = &self.handles;
        if self.is_done.load(Ordering::Relaxed) {
            return Next::Done;
        }

        let mut rejection = None;
        for name in &node.config.tls_sans {
            let reason = match self.submit(name).await {
                Ok(Outcome::Recorded) => continue,
                Ok(Outcome::WorkerToken) => "the node joined with a worker token",
                Ok(Outcome::ListFull) => "the list of names is full",
                Err(error) => return self.retry(name, &error),
            };

            warn!(name, reason, "the cluster rejected a --tls-san name");
            let fix = format!("remove the flag, and edit {TLS_SANS} in ConfigMap {NAMESPACE}/{NAME} instead");
            rejection = Some(Problem::warn(CHECK, format!("--tls-san {name} was rejected: {reason}"), fix));
        }

        problems.set(CHECK, rejection);
        self.is_done.store(true, Ordering::Relaxed);
        Next::Done
    }

    fn retry(&self, name: &str, error: &Error) -> Next {
        debug!(name, %error, "failed to record a --tls-san name");

        if self.handles.node.started_at.elapsed() > START_TIME {
            let message = format!("no voter has confirmed --tls-san {name}");
            let fix = "check with `mesh status` that the cluster has a quorum";
            self.handles.problems.set(CHECK, [Problem::warn(CHECK, message, fix)]);
        }

        Next::After(RETRY_DELAY)
    }

    /// Records a name through this node's API server if it runs one, and otherwise through the first voter that
    /// responds.
    async fn submit(&self, name: &str) -> Result<Outcome, Error> {
        let Handles { store, api, members, endpoint, .. } = &self.handles;
        if api.get().is_some() {
            return record(store, api, members.local_id, name).await;
        }

        let request = name.to_owned();
        let mut last_error = Error::from(RequestError::NoVoter);
        for voter in members.nearest_voters(endpoint) {
            match timeout(CALL_TIMEOUT, ADD_TLS_SAN.call(endpoint, voter, &request)).await {
                Ok(Ok(outcome)) => return Ok(outcome),
                Ok(Err(error)) => last_error = error.into(),
                Err(elapsed) => last_error = elapsed.into(),
            }
        }

        Err(last_error)
    }
}

impl Work for Publisher {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(async { Ok(self.publish().await) })
    }
}

/// Serves [`ADD_TLS_SAN`]. The API server audits the write to the ConfigMap.
pub(crate) fn register(store: Store, api: LocalApi, handlers: &Handlers) {
    handlers.unary(ADD_TLS_SAN, (store, api), |(store, api), caller, name| async move {
        record(&store, &api, caller, &name).await
    });
}

/// Adds a name for a member. Runs on a voter, and fails if another write to the list comes first.
async fn record(store: &Store, api: &LocalApi, caller: NodeId, name: &str) -> Result<Outcome, Error> {
    let host: Host = name.parse()?;
    let member = member::member(&store.newest_view().await?, caller).ok_or("no such member")?;

    // The audit log shows which member added the name.
    let user = User::new(&format!("mesh:tls-san:{}", member.name), &["system:masters"]);
    let client = api.client().ok_or("this node's API server is not running")?.as_user(user, "mesh");
    let existing = match client.get(&CONFIG_MAP, NAMESPACE, NAME).await {
        Err(error) if error.code() == 404 => None,
        result => Some(result?),
    };

    let mut config = existing.clone().unwrap_or_else(|| json!({ "metadata": { "name": NAME } }));
    if let Some(outcome) = outcome_without_write(ConfigMap::of(&config), &host, member.voter) {
        return Ok(outcome);
    }

    append(&mut config, &host);
    match existing {
        Some(_) => client.update(&CONFIG_MAP, "", &config).await?,
        None => client.create(&CONFIG_MAP, NAMESPACE, &config).await?,
    };

    info!(name = %host, member = member.name, "added a name to the API certificate");
    Ok(Outcome::Recorded)
}

/// Returns the response if the name is already listed or must be rejected, and `None` if it should be added.
fn outcome_without_write(config: &ConfigMap, host: &Host, caller: VoterPreference) -> Option<Outcome> {
    let listed = ApiSettings::read(config).tls_sans;

    // This comes first, so that workers can share a configuration file with the other nodes.
    if listed.contains(host) {
        return Some(Outcome::Recorded);
    }
    // Any other member can become a voter, and could then sign any certificate.
    if caller == VoterPreference::Barred {
        return Some(Outcome::WorkerToken);
    }

    (listed.len() >= TLS_SANS_MAX).then_some(Outcome::ListFull)
}

fn append(config: &mut Value, host: &Host) {
    let list = &mut config["data"][TLS_SANS];
    *list = format!("{}\n{host}", list.as_str().unwrap_or_default().trim_end()).trim_start().into();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_members_that_could_vote_add_names() {
        let full: String = (0..TLS_SANS_MAX).map(|index| format!("n{index} ")).collect();
        let cases = [
            ("b.test", VoterPreference::Auto, None),
            ("b.test", VoterPreference::Never, None),
            ("b.test", VoterPreference::Barred, Some(Outcome::WorkerToken)),
            ("A.test", VoterPreference::Barred, Some(Outcome::Recorded)),
            (&full, VoterPreference::Auto, Some(Outcome::ListFull)),
        ];

        let host = "a.test".parse().unwrap();
        for (list, caller, expected) in cases {
            let config = json!({ "data": { TLS_SANS: list } });
            assert_eq!(outcome_without_write(ConfigMap::of(&config), &host, caller), expected, "{list} {caller:?}");
        }
    }
}
