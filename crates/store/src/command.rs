//! Commands: small atomic transactions, and the only way to change the store. They are stored in the Raft log, so their
//! format must stay stable.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::record::{Body, Key, Pairs, Revision};

/// Identifies one request, so that a retry after an unknown outcome is applied only once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RequestId(pub u128);

/// Preconditions followed by operations. The first failing precondition, claim or counter limit rejects the whole
/// command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// A request is applied at most once while its outcome is remembered.
    pub request: RequestId,
    /// Preconditions on the state before the operations.
    pub guards: Vec<Guard>,
    /// The changes, in order. Each sees the effects of the earlier ones.
    pub ops: Vec<Op>,
}

/// A precondition of a [`Command`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Guard {
    /// The record exists and was last modified at this revision.
    Unchanged(Key, Revision),
    /// The record does not exist.
    Absent(Key),
    /// The record exists, at any revision.
    Present(Key),
    /// No record's key starts with this prefix, for example because a namespace is empty.
    NoneUnder(Key),
    /// The flag has this value. An unset flag is the empty string.
    Flag(Key, Arc<str>),
    /// The entry was proposed in this Raft term. Fences off writes by a deposed leader's controllers.
    Term(u64),
}

/// One change to the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    /// Writes a document. Writing identical content is a no-op and creates no revision.
    Put {
        /// The record's key.
        key: Key,
        /// The document.
        body: Body,
        /// See [`crate::Record::labels`].
        labels: Pairs,
        /// See [`crate::Record::fields`].
        fields: Pairs,
        /// See [`crate::Record::indexes`].
        indexes: Pairs,
    },
    /// Deletes a document, if it exists.
    Delete(Key),
    /// Claims a unique name (`ip/10.43.0.5`, `nodeport/tcp/30080`) for an owner. Rejected if another owner holds it.
    Claim {
        /// The unique name.
        name: Key,
        /// The new owner. Claiming again as the same owner is a no-op.
        owner: Arc<str>,
    },
    /// Releases a unique name if this owner holds it.
    Release {
        /// The unique name.
        name: Key,
        /// The expected owner.
        owner: Arc<str>,
    },
    /// Adds to a counter. Rejected if the sum would exceed the ceiling or fall below 0.
    Count {
        /// The counter's name.
        name: Key,
        /// The amount to add.
        delta: i64,
        /// The maximum sum, if any.
        ceiling: Option<i64>,
    },
    /// Sets a flag. The empty string unsets it.
    SetFlag(Key, Arc<str>),
}

/// The result of a [`Command`]. A repeated request gets the same result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// All operations were applied.
    Applied {
        /// The transaction's revision, or the current revision if nothing changed.
        revision: Revision,
    },
    /// The command was rejected and changed nothing.
    Refused(CommandRejection),
}

/// The reason why a [`Command`] was rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandRejection {
    /// The precondition at this index of [`Command::guards`] failed.
    Guard(usize),
    /// The claim is held by another owner.
    Claimed {
        /// The claimed name.
        name: Key,
        /// The current owner.
        holder: Arc<str>,
    },
    /// The counter would go out of bounds.
    Ceiling {
        /// The counter's name.
        name: Key,
        /// Its current value.
        value: i64,
    },
}
