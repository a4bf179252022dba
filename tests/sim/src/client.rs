//! Simulated clients that write and read registers through one node.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use consensus::Node;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use store::{Body, Command, Freshness, Op, Outcome, RequestId, Storage, View, WriteError};
use tokio::time::sleep;

use crate::flaw::Flaw;
use crate::history::{Action, History, Value};

/// Number of registers, few enough that clients contend for them.
pub const KEYS: u32 = 12;

/// Maximum pause between a client's requests. Nine clients then make about a dozen requests between faults. More
/// requests would cost time that is better spent on more faults.
const PAUSE: Duration = Duration::from_secs(1);

/// Returns a register's key.
pub fn key(register: u32) -> String {
    format!("register/{register}")
}

/// Returns the name of the counter of a register's applied writes.
pub fn counter(register: u32) -> String {
    format!("writes/{register}")
}

/// Returns a register's value in a view.
pub fn value(view: &View, register: u32) -> Value {
    view.get(&key(register)).map_or(0, |record| parse(&record.body))
}

/// Parses a document's number, or returns 0 if it has none.
pub fn parse(body: &Body) -> Value {
    std::str::from_utf8(&body.head).ok().and_then(|text| text.parse().ok()).unwrap_or(0)
}

fn write(register: u32, value: Value) -> Command {
    let body = Body { head: Bytes::from(value.to_string()), tail: Bytes::new() };
    let (labels, fields, indexes) = Default::default();
    let put = Op::Put { key: key(register).into(), body, labels, fields, indexes };
    let count = Op::Count { name: counter(register).into(), delta: 1, ceiling: None };
    Command { request: RequestId(u128::from(value)), guards: Vec::new(), ops: vec![put, count] }
}

/// Writes and reads until the node crashes. `client` is unique in the run, which makes the written values unique.
pub async fn work(node: Arc<Node>, history: History, client: u32, seed: u64, flaw: Option<Flaw>) {
    let mut rng = StdRng::seed_from_u64(seed);
    for round in 1..=u64::MAX {
        sleep(PAUSE.mul_f64(rng.random())).await;
        let register = rng.random_range(0..KEYS);
        if rng.random_bool(0.5) {
            let value = u64::from(client) << 32 | round;
            write_once(&node, &history, register, value, flaw).await;
        } else {
            read_once(&node, &history, register, flaw).await;
        }
    }
}

async fn write_once(node: &Node, history: &History, register: u32, value: Value, flaw: Option<Flaw>) {
    let index = history.call(register, Action::Write(value));
    let mut outcome = node.propose(write(register, value)).await;
    if flaw == Some(Flaw::RetryUnderNewId) && matches!(outcome, Err(WriteError::Unknown(_))) {
        let again = Command { request: RequestId(u128::from(value) | 1 << 100), ..write(register, value) };
        outcome = node.propose(again).await;
    }

    match outcome {
        Ok(Outcome::Applied { .. }) => history.acknowledged(index),
        Ok(Outcome::Refused(_)) | Err(WriteError::NotAccepted(_) | WriteError::Full(_)) => history.rejected(index),
        Err(WriteError::Unknown(_)) if flaw == Some(Flaw::AcknowledgeUnknown) => history.acknowledged(index),
        Err(WriteError::Unknown(_)) if flaw == Some(Flaw::RejectUnknown) => history.rejected(index),
        Err(WriteError::Unknown(_)) => {}
    }
}

async fn read_once(node: &Node, history: &History, register: u32, flaw: Option<Flaw>) {
    let index = history.call(register, Action::Read(0));
    let freshness = if flaw == Some(Flaw::StaleReads) { Freshness::Any } else { Freshness::Linearizable };
    match node.read(freshness).await {
        Ok(view) => history.read(index, value(&view, register)),
        Err(_) => history.rejected(index),
    }
}
