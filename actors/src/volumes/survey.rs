//! Asks members what data they have.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{StreamExt, stream};
use net_cluster::calls::VOLUME_TASK;
use net_cluster::{Dial, Protocol};
use supervisor::Error;
use tokio::time::timeout;
use volume_plan::survey::Survey;
use volume_plan::{Report, Task};

use super::inventory::member_id;
use super::node;
use super::wire::{self, PartRef, TaskRequest};
use crate::context::Context;

/// A survey only lists a few directories, and `mesh volume list` waits for it.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum concurrent surveys.
const CONCURRENCY: usize = 64;

/// The result of a survey for each node's name.
pub(super) type Surveys = BTreeMap<String, Result<Survey, Error>>;

pub(super) async fn of_nodes(context: &Context, names: Vec<String>) -> Surveys {
    let calls = stream::iter(names).map(|name| async move {
        let survey = of_node(context, &name).await;
        (name, survey)
    });

    calls.buffer_unordered(CONCURRENCY).collect().await
}

pub(super) async fn of_node(context: &Context, name: &str) -> Result<Survey, Error> {
    let id = member_id(context, name).ok_or_else(|| format!("node {name} is not a member"))?;

    let calling = async {
        if id == context.id() {
            return node::survey(context).await;
        }

        let request = TaskRequest {
            task: Task::Survey,
            first: PartRef::default(),
            others: Vec::new(),
            permit: None,
            bytes_per_second: 0,
        };
        let mut channel = context.endpoint.open(id, Protocol::Rpc, VOLUME_TASK).await?;
        wire::send(&mut channel, &request).await?;

        let report: Report = wire::receive(&mut channel).await?;
        report.survey.ok_or_else(|| report.error.unwrap_or_default().into())
    };

    timeout(TIMEOUT, calling).await.map_err(|_| format!("node {name} did not respond"))?
}
