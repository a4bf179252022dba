//! API priority and fairness. Flows share the seats of their priority level, and levels share the server's seats. See
//! <https://kubernetes.io/docs/concepts/cluster-administration/flow-control/>.
//!
//! Reads and writes have separate seats. A request that finds no free seat waits in the shortest queue of its flow's
//! hand (shuffle sharding). A level serves its queues round-robin, so one flow cannot starve the others. Levels lend
//! unused seats. Watches and streams take no seat, because they are limited separately. There is no work estimation:
//! every request takes one seat.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::kinds::flow_control;
use arc_swap::ArcSwap;
use auth::Attributes;
use tokio::time::timeout;

use self::seats::{SeatPool, SeatRequest};
use crate::status::ApiError;

mod schema;
mod seats;

pub(crate) use schema::FlowSchema;
pub(crate) use seats::{LevelUsage, Seat};

/// A request may wait in a queue for its timeout divided by this number.
const QUEUE_WAIT_DIVISOR: u32 = 4;

/// The FlowSchemas and the seats for reads and writes.
#[derive(Debug)]
pub struct FlowControl {
    schemas: ArcSwap<Vec<Arc<FlowSchema>>>,
    reads: Arc<SeatPool>,
    writes: Arc<SeatPool>,
}

impl FlowControl {
    /// Creates flow control with the given numbers of read and write seats.
    pub(crate) fn new(reads: usize, writes: usize) -> Self {
        let flow = Self { schemas: ArcSwap::default(), reads: SeatPool::new(reads), writes: SeatPool::new(writes) };
        flow.set(flow_control::defaults::schemas(), &flow_control::defaults::levels().collect::<Vec<_>>());
        flow
    }

    /// Replaces the FlowSchemas and the priority levels.
    pub(crate) fn set(&self, schemas: impl Iterator<Item = api_json::Value>, levels: &[api_json::Value]) {
        let mut schemas: Vec<_> = schemas.map(|schema| Arc::new(FlowSchema::read(&schema, levels))).collect();
        schemas.sort_by(|one, other| (one.precedence, &one.name).cmp(&(other.precedence, &other.name)));
        self.schemas.store(Arc::new(schemas));
        [&self.reads, &self.writes].iter().for_each(|seats| seats.set(levels));
    }

    /// Returns the numbers of running reads and writes.
    pub(crate) fn running(&self) -> (usize, usize) {
        (self.reads.running(), self.writes.running())
    }

    /// Returns the usage of each priority level, for reads and writes together.
    pub(crate) fn usage(&self) -> BTreeMap<Arc<str>, LevelUsage> {
        let mut usage = BTreeMap::new();
        [&self.reads, &self.writes].iter().for_each(|seats| seats.add_usage(&mut usage));
        usage
    }

    /// Returns the first FlowSchema that matches a request.
    pub(crate) fn classify(&self, attrs: &Attributes<'_>) -> Option<Arc<FlowSchema>> {
        self.schemas.load().iter().find(|schema| schema.matches(attrs)).cloned()
    }

    /// Waits for a seat at the schema's priority level.
    ///
    /// # Errors
    /// 429 if the queue is full or the wait times out.
    pub(crate) async fn acquire_seat(
        &self,
        schema: Option<&FlowSchema>,
        attrs: &Attributes<'_>,
        reads: bool,
        request_timeout: Duration,
    ) -> Result<Seat, ApiError> {
        let (level, flow) =
            schema.map_or((flow_control::defaults::CATCH_ALL, 0), |schema| (schema.level.as_str(), schema.flow(attrs)));
        let seats = if reads { &self.reads } else { &self.writes };

        let request = seats.request(level, flow).ok_or_else(ApiError::too_many_requests)?;
        let turn = match request {
            SeatRequest::Granted(seat) => return Ok(seat),
            SeatRequest::Queued(turn) => turn,
        };

        match timeout(request_timeout / QUEUE_WAIT_DIVISOR, turn).await {
            Ok(Ok(seat)) => Ok(seat),
            _ => Err(ApiError::too_many_requests()),
        }
    }
}
