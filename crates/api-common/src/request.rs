//! Parts of requests and replies that in-process clients use.

use std::sync::Arc;

use async_trait::async_trait;
use store::{Record, Revision};

use crate::ApiError;

/// An API verb, as used by RBAC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verb {
    /// Read one object.
    Get,
    /// Read a collection.
    List,
    /// Watch a collection.
    Watch,
    /// Create an object.
    Create,
    /// Replace an object.
    Update,
    /// Modify part of an object.
    Patch,
    /// Delete an object.
    Delete,
    /// Delete all objects in a collection.
    DeleteCollection,
    /// An HTTP `OPTIONS` request through `proxy`. RBAC has no verb for it, so only a wildcard rule allows it.
    Options,
}

impl Verb {
    /// Returns the name used in RBAC rules and discovery.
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

    /// Returns whether the verb is read-only.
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
    /// YAML, which includes JSON.
    Yaml,
    /// Protobuf, for built-in kinds.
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
    /// The objects, in key order.
    pub records: Vec<Arc<Record>>,
    /// The token for the next page, or empty on the last page.
    pub continue_token: String,
    /// The number of objects after this page, if known.
    pub remaining: Option<usize>,
}

/// A watch event.
#[derive(Clone, Debug)]
pub enum Change {
    /// The object was added, or existed when the watch started.
    Added(Arc<Record>),
    /// The object was modified.
    Modified(Arc<Record>),
    /// The object was deleted, or stopped matching the selector, at this revision.
    Deleted(Arc<Record>, Revision),
    /// The watcher has received all changes up to a revision.
    Bookmark {
        /// The revision reached.
        revision: Revision,
        /// Whether this bookmark ends the initial events.
        initial: bool,
    },
    /// The watch failed. This is the last event.
    Failed(ApiError),
}

impl Change {
    /// Returns the approximate size of the event's object.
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
