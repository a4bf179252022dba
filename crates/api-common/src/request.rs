//! Parts of requests and replies that in-process clients use.

use std::sync::Arc;

use async_trait::async_trait;
use store::{Record, Revision};

use crate::ApiError;

/// What is done, as RBAC names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verb {
    /// One object is read.
    Get,
    /// A collection is read.
    List,
    /// A collection is followed.
    Watch,
    /// An object is made.
    Create,
    /// An object is replaced.
    Update,
    /// An object is changed in part.
    Patch,
    /// An object is removed.
    Delete,
    /// A collection is emptied.
    DeleteCollection,
    /// A pod is asked, through `proxy`, what may be asked of it. RBAC has no word for that: only a rule for all verbs has it.
    Options,
}

impl Verb {
    /// As RBAC rules and discovery write it.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::List => "list",
            Self::Watch => "watch",
            Self::Create => "create",
            Self::Update => "update",
            Self::Patch => "patch",
            Self::Delete => "delete",
            Self::DeleteCollection => "deletecollection",
            Self::Options => "",
        }
    }

    /// Does it change nothing?
    #[must_use]
    pub fn reads(self) -> bool {
        matches!(self, Self::Get | Self::List | Self::Watch)
    }
}

/// Media type of a request's body.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BodyType {
    /// JSON.
    #[default]
    Json,
    /// YAML, or JSON, which is YAML.
    Yaml,
    /// Protobuf, of a built-in kind.
    Protobuf,
    /// RFC 6902.
    JsonPatch,
    /// RFC 7396.
    MergePatch,
    /// Kubernetes strategic merge patch.
    StrategicPatch,
    /// Server-side apply.
    Apply,
}

/// A collection at one revision.
#[derive(Clone, Debug)]
pub struct Items {
    /// The collection's revision.
    pub revision: Revision,
    /// Its objects, in key order.
    pub records: Vec<Arc<Record>>,
    /// Where to go on; empty at the end.
    pub continue_token: String,
    /// How many are left after this page, where known.
    pub remaining: Option<usize>,
}

/// One change as a watcher sees it.
#[derive(Clone, Debug)]
pub enum Change {
    /// It is there now, or was at the start.
    Added(Arc<Record>),
    /// It has changed.
    Modified(Arc<Record>),
    /// It is gone, or no longer wanted, since this revision.
    Deleted(Arc<Record>, Revision),
    /// Nothing up to here was missed; `initial` ends the initial state.
    Bookmark {
        /// Up to where.
        revision: Revision,
        /// Does it end the initial state?
        initial: bool,
    },
    /// The last one: why the watch ends.
    Failed(ApiError),
}

impl Change {
    /// About how large its object is.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Added(record) | Self::Modified(record) | Self::Deleted(record, _) => record.body.rendered_bound(),
            Self::Bookmark { .. } | Self::Failed(_) => 0,
        }
    }
}

/// The events of an open watch.
#[async_trait]
pub trait ChangeStream: std::fmt::Debug + Send {
    /// Waits for the next batch of changes. Returns `None` when the watch has ended.
    async fn next(&mut self) -> Option<Vec<Change>>;
}
