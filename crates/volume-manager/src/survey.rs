//! Asks members what data they have.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{StreamExt, stream};
use net_cluster::{Endpoint, NodeId};
use node_base::handles::{LocalNode, Members};
use supervisor::Error;
use tokio::time::timeout;
use volume_core::Task;
use volume_core::survey::Survey;

use super::inventory::member_id;
use super::node;
use super::wire::{PartRef, TaskRequest, VOLUME_TASK};

/// A survey only lists a few directories, and `mesh volume list` waits for it.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum concurrent surveys.
const CONCURRENCY: usize = 64;

/// The result of a survey for each node's name.
pub(crate) type Surveys = BTreeMap<String, Result<Survey, Error>>;

/// Surveys the disk of any member, including this node's.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct SurveyClient {
    pub node: LocalNode,
    pub members: Members,
    pub endpoint: Endpoint,
}

impl SurveyClient {
    pub(super) async fn of_nodes(&self, names: Vec<String>) -> Surveys {
        let calls = stream::iter(names).map(|name| async move {
            let survey = self.of_node(&name).await;
            (name, survey)
        });

        calls.buffer_unordered(CONCURRENCY).collect().await
    }

    pub(super) async fn of_node(&self, name: &str) -> Result<Survey, Error> {
        let id = member_id(&self.members, name)?;
        timeout(TIMEOUT, self.call(id)).await.map_err(|_| format!("node {name} did not respond"))?
    }

    async fn call(&self, id: NodeId) -> Result<Survey, Error> {
        if id == self.node.id() {
            return node::survey(&self.node).await;
        }

        let request = TaskRequest {
            task: Task::Survey,
            first: PartRef::default(),
            others: Vec::new(),
            permit: None,
            bytes_per_second: 0,
        };
        let (sender, mut receiver) = VOLUME_TASK.open(&self.endpoint, id).await?;
        let _running = sender.send(&request).await?;

        let report = receiver.receive().await?;
        report.survey.ok_or_else(|| report.error.unwrap_or_default().into())
    }
}
