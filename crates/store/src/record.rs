//! Stored records and the events that describe their changes.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A point in the store's history. It increases by one with each transaction that changes something, and starts at 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Revision(pub u64);

/// A record's key: segments joined by `/`. Keys are ordered bytewise, so a prefix is a range.
pub type Key = Arc<str>;

/// A small sorted set of name-value pairs, such as labels.
pub type Pairs = Vec<(Arc<str>, Arc<str>)>;

/// A document split in two parts, between which a reader inserts the revision.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Body {
    /// The bytes before the revision.
    pub head: Bytes,
    /// The bytes after the revision.
    pub tail: Bytes,
}

/// One stored document at one revision. Immutable and shared.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The record's key.
    pub key: Key,
    /// The document.
    pub body: Body,
    /// Pairs for label selectors.
    pub labels: Pairs,
    /// Pairs for field selectors.
    pub fields: Pairs,
    /// Pairs by which [`crate::State`] indexes the record and watches are dispatched.
    pub indexes: Pairs,
    /// The revision that created the record.
    pub created: Revision,
    /// The revision of the last change, which is the object's `resourceVersion`.
    pub modified: Revision,
}

/// One change of one key. `old` and `new` differ, and at least one is present.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The transaction's revision, which all its events share.
    pub revision: Revision,
    /// The previous record, or `None` if it was created.
    pub old: Option<Arc<Record>>,
    /// The new record, or `None` if it was deleted.
    pub new: Option<Arc<Record>>,
}

/// Decimal digits of the largest revision.
const REVISION_DIGITS: usize = 20;

impl Body {
    /// Like `==`, but takes constant time if both share their memory.
    #[must_use]
    pub fn equals(&self, other: &Self) -> bool {
        (std::ptr::eq(&*self.head, &*other.head) && std::ptr::eq(&*self.tail, &*other.tail)) || self == other
    }

    /// Returns the document with the revision inserted.
    #[must_use]
    pub fn render(&self, revision: Revision) -> Bytes {
        let mut out = Vec::with_capacity(self.rendered_bound());
        self.render_into(revision, &mut out);
        out.into()
    }

    /// Appends the document with the revision inserted.
    pub fn render_into(&self, revision: Revision, out: &mut Vec<u8>) {
        let mut digits = [0; REVISION_DIGITS];
        out.reserve(self.rendered_bound());
        out.extend_from_slice(&self.head);
        out.extend_from_slice(decimal(revision.0, &mut digits));
        out.extend_from_slice(&self.tail);
    }

    /// Returns an upper bound of the rendered size, which a LIST uses to reserve memory.
    #[must_use]
    pub fn rendered_bound(&self) -> usize {
        self.head.len() + REVISION_DIGITS + self.tail.len()
    }
}

/// Writes a number's decimal digits at the end of the buffer.
fn decimal(mut number: u64, buffer: &mut [u8; REVISION_DIGITS]) -> &[u8] {
    let mut start = REVISION_DIGITS;
    loop {
        start -= 1;
        buffer[start] = b'0' + (number % 10) as u8;
        number /= 10;
        if number == 0 {
            return &buffer[start..];
        }
    }
}

impl Record {
    /// Returns the document at its own revision.
    #[must_use]
    pub fn render(&self) -> Bytes {
        self.body.render(self.modified)
    }

    /// Returns whether both records have the same content, ignoring revisions.
    pub(crate) fn same_content(&self, other: &Self) -> bool {
        self.body == other.body
            && self.labels == other.labels
            && self.fields == other.fields
            && self.indexes == other.indexes
    }
}

impl Event {
    /// Returns the record that a watcher sees: the new one, or the last one of a deleted key.
    #[must_use]
    pub fn subject(&self) -> &Arc<Record> {
        self.new.as_ref().or(self.old.as_ref()).expect("an event has an old or a new record")
    }

    /// Renders the subject at the event's revision. A deleted object's `resourceVersion` is that of its deletion.
    #[must_use]
    pub fn render(&self) -> Bytes {
        self.subject().body.render(self.revision)
    }
}
