//! Whose requests wait for whose when there are too many: flows of requests share the places of their priority level, and levels share those
//! of the server. Main type: [`Flow`]. Spec: <https://kubernetes.io/docs/concepts/cluster-administration/flow-control/>.
//!
//! Reads and writes have places of their own. A request that finds none waits in one of the queues that its flow was dealt, the shortest; the
//! queues of a level take turns, so that one flow that floods its queues leaves others to everybody else. What a level does not use it
//! lends. Watches and streams take no place: they are bounded where they are open. Leaves out: what a request costs beyond its place.

use std::{sync::Arc, time::Duration};

use api::kinds::flow_control;
use arc_swap::ArcSwap;
use auth::Attributes;
use tokio::time::timeout;

use self::{
    schema::Schema,
    seats::{Places, Turn},
};
use crate::status::ApiError;

mod schema;
mod seats;

pub(crate) use seats::Place;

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

    pub(crate) fn set(&self, schemas: impl Iterator<Item = serde_json::Value>, levels: &[serde_json::Value]) {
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
