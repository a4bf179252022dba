//! What nodes keep of their past, of all nodes at once: `/mesh/...`. Main type: [`Records`], which the node provides; this side judges the
//! user, asks every node, and merges.
//!
//! These paths are no resources and collide with none. Who asks needs no right to a path, but the right to read the same thing of a live pod:
//! see `readers`.

mod events;
mod gather;
mod logs;
mod loki;
mod objects;
mod prometheus;
mod readers;
mod rules;
mod times;

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use async_trait::async_trait;
use auth::Attributes;
use bytes::Bytes;
use futures::stream::BoxStream;
use http::{Method, Response, header};
use hyper::{body::Incoming, upgrade::OnUpgrade};
use serde::{Deserialize, Serialize};

use crate::{
    authn,
    http::{
        body::{self, ReplyBody},
        query::Query,
    },
    pipeline::User,
    serve::{Head, Session, compress},
    state::ServerState,
    status::ApiError,
    streams::events::Socket,
    trust::Lease,
};

/// What a node is asked; variants are only added.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Question {
    /// What its containers wrote. Each part of the answer is a [`::logs::Answer`].
    Logs(::logs::Question),
    /// What it and its pods used. Each part of the answer is a [`history::Block`].
    Figures(history::Question),
    /// Events that it keeps. Each part of the answer is a [`::logs::Answer`].
    Events(::logs::Question),
    /// How many lines its containers wrote. Each part of the answer is a [`::logs::count::Counts`].
    Counts(::logs::count::Count),
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// Its name.
    pub name: String,
    /// How long nothing was heard of it; `None` while it is heard.
    pub silence: Option<Duration>,
}

/// Why a node gives nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RecordsError {
    /// It does not answer.
    #[error("{0}")]
    Unreachable(String),
    /// The question is none: every node says so.
    #[error("{0}")]
    Invalid(String),
    /// It could not do it.
    #[error("{0}")]
    Failed(String),
}

/// The nodes, as the API server reaches them.
#[async_trait]
pub trait Records: Send + Sync + 'static {
    /// All members.
    fn nodes(&self) -> Vec<Node>;

    /// The parts of a node's answer. An error is the last of them.
    async fn ask(
        &self,
        node: &str,
        question: &Question,
    ) -> Result<BoxStream<'static, Result<Bytes, RecordsError>>, RecordsError>;
}

/// The way to the nodes, once it is known.
#[derive(Default)]
pub struct Archive {
    records: OnceLock<Arc<dyn Records>>,
    rules: rules::Known,
}

impl std::fmt::Debug for Archive {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Archive({})", self.records.get().is_some())
    }
}

impl Archive {
    /// From now on nodes are asked so; the first call counts.
    pub(crate) fn recall(&self, records: Arc<dyn Records>) {
        let _ = self.records.set(records);
    }

    fn records(&self) -> Result<Arc<dyn Records>, ApiError> {
        let missing = || ApiError::unavailable("this API server reaches no nodes");
        self.records.get().cloned().ok_or_else(missing)
    }
}

/// A request, by somebody who is known.
struct Asked<'a> {
    shared: &'a Arc<ServerState>,
    user: Arc<User>,
    query: Query,
    lease: Lease,
}

/// Whether this answers a path.
pub(crate) fn serves(segments: &[String]) -> bool {
    segments.first().is_some_and(|first| first == "mesh")
}

/// Answers a request for a path that [`serves`] takes.
pub(crate) async fn answer(
    shared: &Arc<ServerState>,
    session: &Session,
    head: &Head,
    (body, upgrade): (Incoming, Option<OnUpgrade>),
    lease: Lease,
) -> Result<Response<ReplyBody>, ApiError> {
    let nobody = User::default();
    let user = authn::user(shared, session, head, &Attributes::path(&nobody, "get", &head.path)).await?;
    let query = match head.method {
        Method::GET | Method::HEAD => head.query.clone(),
        Method::POST => form(shared, head, body).await?,
        _ => return Err(ApiError::method_not_allowed()),
    };
    let segments: Vec<&str> = head.segments.iter().map(String::as_str).collect();
    let asked = Asked { shared, user, query, lease };
    if let ["mesh", "v1", "logs"] = segments.as_slice() {
        // It lasts as long as the client wants, and takes a place among streams.
        return logs::answer(asked).await;
    }
    if let ["mesh", "loki", "api", "v1", "tail"] = segments.as_slice() {
        let socket = Socket::agree(shared, head, upgrade)?;
        return Ok(socket.send(loki::tail::messages(asked).await?));
    }
    if asked.query.flag("follow") && segments.as_slice() == ["mesh", "v1", "events"] {
        return events::answer(asked).await;
    }
    let user = asked.user.clone();
    let request = Attributes::path(&user, "get", &head.path);
    let _place = shared.flow.place(&request, true, shared.config.request_timeout()).await?;
    match segments.as_slice() {
        ["mesh", "v1", "events"] => events::answer(asked).await,
        ["mesh", "v1", "state-metrics"] => objects::answer(asked).await.map(|response| compress::maybe(head, response)),
        ["mesh", "loki", "api", "v1", rest @ ..] => loki::answer(asked, rest).await,
        ["mesh", "prometheus", "api", "v1", rest @ ..] => prometheus::answer(asked, rest).await,
        _ => Err(ApiError::no_such_path()),
    }
}

/// Grafana posts long queries as a form.
async fn form(shared: &ServerState, head: &Head, body: Incoming) -> Result<Query, ApiError> {
    let media = head.text(header::CONTENT_TYPE).unwrap_or_default();
    if !media.starts_with("application/x-www-form-urlencoded") {
        return Err(ApiError::bad_request("a form is expected: application/x-www-form-urlencoded"));
    }
    let form = Query::parse(&String::from_utf8_lossy(&body::read(body, shared.config.body_timeout()).await?));
    let pairs = head.query.pairs().chain(form.pairs()).map(|(name, value)| (name.to_owned(), value.to_owned()));
    Ok(Query::from_pairs(pairs.collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_sample_is_read_and_written() {
        const SAMPLE: &str = r#"{"logs":{"namespaces":["d"],"selector":"app=web","matchers":[{"label":"pod","operator":"=~","value":"a.*"}],"filters":[{"operator":"!=","pattern":"x"}],"since":"2026-01-02T03:04:05Z","until":null,"limit":5,"newest":true,"follow":false,"onlySources":false}}"#;
        let question: Question = serde_json::from_str(SAMPLE).expect("a question");
        assert_eq!(serde_json::to_string(&question).expect("JSON"), SAMPLE);
        let events = Question::Events(::logs::Question::default());
        assert!(serde_json::to_string(&events).expect("JSON").starts_with(r#"{"events":{"namespaces":null"#));
        let refused = serde_json::to_string(&RecordsError::Invalid("why".into())).expect("JSON");
        assert_eq!(refused, r#"{"Invalid":"why"}"#);
    }
}
