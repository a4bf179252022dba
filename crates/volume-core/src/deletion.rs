//! When volume data or backups may be deleted.
//!
//! The only function that deletes them takes a [`Permit`]. There are two ways to get one: from a user's [`Order`], or
//! from a [`Witness`] that has just confirmed that it holds another copy. A record alone never yields a permit.

use serde::{Deserialize, Serialize};

use crate::record::Repository;
use crate::task::{Assignment, Part, Report, Task};

/// Allows one deletion. It displays as the reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permit(String);

impl std::fmt::Display for Permit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

/// Why a task may delete data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Grounds {
    /// A user has ordered it.
    Ordered(Order),
    /// There is another copy, which must be confirmed first.
    Redundant(Witness),
}

/// A user's decision to give up data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// The claim was deleted, or is deleted with its pod, and the reclaim policy is `Delete`.
    DeleteClaim,
    /// The volume was deleted, and `keep-deleted` has passed.
    KeepDeleted,
    /// The volume was deleted, and `keep-deleted-data` has passed.
    KeepDeletedData,
    /// The volume was deleted, and the node with its directory or its automatic backups needs the space.
    ReclaimSpace,
    /// The repository held nothing except VolumeSnapshots, which were deleted.
    DeleteSnapshots,
    /// `--delete-volume-data`.
    DeleteNodeData,
}

impl From<Order> for Permit {
    fn from(order: Order) -> Self {
        let reason = match order {
            Order::DeleteClaim => "its claim was deleted",
            Order::KeepDeleted => "its volume was deleted, and keep-deleted has passed",
            Order::KeepDeletedData => "its volume was deleted, and keep-deleted-data has passed",
            Order::ReclaimSpace => "its volume was deleted, and the node needs the space",
            Order::DeleteSnapshots => "no VolumeSnapshot or backup is left in it",
            Order::DeleteNodeData => "the operator gave up this node's data",
        };
        Self(reason.to_owned())
    }
}

/// The place that holds another copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Witness {
    /// This node has the volume.
    Volume(String),
    /// This repository has the backups with these IDs.
    Backups(Repository, Vec<String>),
}

/// Why a witness did not confirm its copy.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unconfirmed {
    /// The query failed.
    #[error("nothing was deleted, because the other copy cannot be checked: {0}")]
    Unavailable(String),
    /// The copy is not in this place.
    #[error("nothing was deleted, because the other copy is missing on {0}")]
    Missing(String),
}

impl From<Unconfirmed> for Report {
    fn from(error: Unconfirmed) -> Self {
        Self { is_copy_missing: matches!(error, Unconfirmed::Missing(_)), ..Self::failed(error) }
    }
}

impl Witness {
    /// Returns the query to run immediately before `deletion`.
    #[must_use]
    pub fn query(&self, deletion: &Assignment) -> Assignment {
        let parts = |repository| vec![Part { repository, ..deletion.parts[0].clone() }];
        match self {
            Self::Volume(node) => {
                Assignment { node: Some(node.clone()), task: Task::Measure, parts: parts(None), grounds: None }
            }
            Self::Backups(repository, _) => {
                Assignment { node: None, task: Task::List, parts: parts(Some(repository.clone())), grounds: None }
            }
        }
    }

    /// Evaluates the response to [`Self::query`].
    ///
    /// # Errors
    /// Fails unless the response shows the whole copy.
    pub fn confirm(&self, response: &Report) -> Result<Permit, Unconfirmed> {
        if let Some(error) = &response.error {
            return Err(Unconfirmed::Unavailable(error.clone()));
        }

        match self {
            Self::Volume(node) => {
                if response.usage.is_none_or(|usage| usage.is_missing) {
                    return Err(Unconfirmed::Missing(format!("node {node}")));
                }
                Ok(Permit(format!("node {node} has the volume")))
            }
            Self::Backups(repository, ids) => {
                let is_listed = |id: &String| response.backups.iter().flatten().any(|backup| backup.id == *id);
                if ids.is_empty() || !ids.iter().all(is_listed) {
                    return Err(Unconfirmed::Missing(repository.location.to_string()));
                }
                Ok(Permit(format!("{} has the backups that are to be kept", repository.location)))
            }
        }
    }
}
