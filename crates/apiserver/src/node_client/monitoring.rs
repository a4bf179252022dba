//! Queries for the logs, events and metrics that each node stores.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use serde::{Deserialize, Serialize};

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
