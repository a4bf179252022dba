//! Whose requests wait for whose when there are too many: flows of requests share the places of their priority level, and levels share those
//! of the server. Main type: [`Flow`]. Spec: <https://kubernetes.io/docs/concepts/cluster-administration/flow-control/>.
//!
//! Reads and writes have places of their own. A request that finds none waits in one of the queues that its flow was dealt, the shortest; the
//! queues of a level take turns, so that one flow that floods its queues leaves others to everybody else. What a level does not use it
//! lends. Watches and streams take no place: they are bounded where they are open. Leaves out: what a request costs beyond its place.

use std::{sync::Arc, time::Duration};

use api::kinds::flow_control::{self, DANGLING, FLOW_SCHEMA, PRIORITY_LEVEL_CONFIGURATION};
use arc_swap::ArcSwap;
use auth::Attributes;
use futures::{StreamExt, stream};
use serde_json::json;
use store::{Freshness, Scope, View};
use tokio::time::{sleep, timeout};

use self::{
    schema::Schema,
    seats::{Places, Turn},
};
use crate::{aggregation, object, state::ServerState, status::ApiError};

mod schema;
mod seats;

pub(crate) use seats::Place;

/// Pause before the configuration is followed anew after the store's watch ended.
const RESTART: Duration = Duration::from_millis(200);

/// Part of a request's time that it may wait.
const PATIENCE: u32 = 4;

/// See the file's head.
#[derive(Debug)]
pub struct Flow {
    schemas: ArcSwap<Vec<Schema>>,
    reads: Arc<Places>,
    writes: Arc<Places>,
}

impl Flow {
    /// So many requests of each sort run at once.
    pub(crate) fn new(reads: usize, writes: usize) -> Self {
        let flow = Self { schemas: ArcSwap::default(), reads: Places::new(reads), writes: Places::new(writes) };
        flow.set(flow_control::defaults::schemas(), &flow_control::defaults::levels().collect::<Vec<_>>());
        flow
    }

    fn set(&self, schemas: impl Iterator<Item = serde_json::Value>, levels: &[serde_json::Value]) {
        let mut schemas: Vec<Schema> = schemas.map(|schema| Schema::read(&schema)).collect();
        schemas.sort_by(|one, other| (one.precedence, &one.name).cmp(&(other.precedence, &other.name)));
        self.schemas.store(Arc::new(schemas));
        [&self.reads, &self.writes].iter().for_each(|places| places.set(levels));
    }

    /// Requests that run now: reads and writes.
    pub(crate) fn running(&self) -> (usize, usize) {
        (self.reads.running(), self.writes.running())
    }

    /// A place for a request, as soon as it is its turn.
    ///
    /// # Errors
    /// 429 where its queues are full, or it waited for too long.
    pub(crate) async fn place(
        &self,
        asked: &Attributes<'_>,
        reads: bool,
        request_timeout: Duration,
    ) -> Result<Place, ApiError> {
        let schemas = self.schemas.load();
        let found = schemas.iter().find(|schema| schema.takes(asked));
        let (level, flow) =
            found.map_or((flow_control::defaults::CATCH_ALL, 0), |schema| (schema.level.as_str(), schema.flow(asked)));
        let places = if reads { &self.reads } else { &self.writes };
        let turn = places.ask(level, flow).ok_or_else(ApiError::too_many_requests)?;
        drop(schemas);
        let turn = match turn {
            Turn::Now(place) => return Ok(place),
            Turn::Later(turn) => turn,
        };
        match timeout(request_timeout / PATIENCE, turn).await {
            Ok(Ok(place)) => Ok(place),
            _ => Err(ApiError::too_many_requests()),
        }
    }
}

/// Keeps the configuration equal to the store's.
pub(crate) async fn follow(shared: Arc<ServerState>) {
    let scopes = [&FLOW_SCHEMA, &PRIORITY_LEVEL_CONFIGURATION]
        .map(|kind| Scope { prefix: object::prefix(kind, ""), index: None });
    loop {
        if let Ok(view) = shared.storage.read(Freshness::Any).await {
            refresh(&shared.flow, &view);
            note(&shared, &view).await;
            let news: Result<Vec<_>, _> =
                scopes.iter().map(|scope| shared.storage.watch(scope.clone(), view.revision())).collect();
            if let Ok(news) = news {
                let mut news = stream::select_all(news);
                while let Some(Ok(batch)) = news.next().await {
                    let Some(first) = batch.first() else { continue };
                    let Ok(view) = shared.storage.read(Freshness::AtLeast(first.revision)).await else { break };
                    refresh(&shared.flow, &view);
                    note(&shared, &view).await;
                }
            }
        }
        tokio::select! {
            () = shared.closing.cancelled() => return,
            () = sleep(RESTART) => {}
        }
    }
}

/// Writes down which schemas lead nowhere, where that is news.
async fn note(shared: &Arc<ServerState>, view: &View) {
    for mut schema in view.range(&object::prefix(&FLOW_SCHEMA, ""), None).map(|record| object::decode(record)) {
        let level = flow_control::level(&schema).to_owned();
        let is_there = view.get(&object::key(&PRIORITY_LEVEL_CONFIGURATION, "", &level)).is_some();
        let (status, reason, how) = match is_there {
            true => ("False", "Found", "and it exists"),
            false => ("True", "NotFound", "but there is no such object"),
        };
        let message = format!("This FlowSchema references the PriorityLevelConfiguration object named {level:?} {how}");
        let told = json!({ "type": DANGLING, "status": status, "reason": reason, "message": message });
        aggregation::tell(shared, &FLOW_SCHEMA, &mut schema, told).await;
    }
}

fn refresh(flow: &Flow, view: &View) {
    let all =
        |kind| view.range(&object::prefix(kind, ""), None).map(|record| object::decode(record)).collect::<Vec<_>>();
    let (schemas, levels) = (all(&FLOW_SCHEMA), all(&PRIORITY_LEVEL_CONFIGURATION));
    // A cluster that is about to get its own goes by the usual ones.
    if !schemas.is_empty() && !levels.is_empty() {
        flow.set(schemas.into_iter(), &levels);
    }
}
