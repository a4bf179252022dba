//! Shorthands for the metadata and conditions of a typed object.

use api::meta;
use api_json::Value;
use api_views::{Condition, OwnerReference};

use crate::lister::{Stored, controller_of};

/// The accessors that all stored kinds share, like kube-rs's trait of the same name.
pub(crate) trait ResourceExt: AsRef<Value> {
    fn name(&self) -> &str {
        meta::name(self.as_ref())
    }

    fn namespace(&self) -> &str {
        meta::namespace(self.as_ref())
    }

    fn uid(&self) -> &str {
        meta::uid(self.as_ref())
    }

    fn label(&self, key: &str) -> Option<&str> {
        meta::label(self.as_ref(), key)
    }

    fn annotation(&self, key: &str) -> Option<&str> {
        meta::annotation(self.as_ref(), key)
    }

    fn is_being_deleted(&self) -> bool {
        meta::is_being_deleted(self.as_ref())
    }

    /// Returns the reference to the object's controller.
    fn controller_ref(&self) -> Option<&OwnerReference> {
        controller_of(self.as_ref())
    }

    /// Returns the condition of this type, with the fields that the conditions of all kinds have.
    fn condition(&self, kind: &str) -> Option<&Condition> {
        api::condition::of(self.as_ref(), kind).map(Condition::of)
    }
}

impl<T: Stored + AsRef<Value>> ResourceExt for T {}
