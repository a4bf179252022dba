//! The per-request cache of objects that a conversion webhook has converted.

use std::{collections::HashMap, sync::Arc};

use api::kinds::{Kind, read::text};
use parking_lot::Mutex;
use serde_json::Value;
use store::Record;

use super::Request;
use crate::{object, status::ApiError};

/// What a request has had converted.
#[derive(Clone, Debug, Default)]
pub struct Conversions(pub(crate) Option<Arc<Mutex<Known>>>);

#[derive(Debug, Default)]
pub(crate) struct Known {
    /// By version and text.
    pub(crate) done: HashMap<(&'static str, String), Value>,
    pub(crate) wanted: Vec<(&'static Kind, Value)>,
}

impl Conversions {
    /// For a request about this kind; most need none.
    #[must_use]
    pub fn of(kind: &Kind) -> Self {
        Self(kind.hooks.custom.is_some_and(|custom| custom.converts).then(Arc::default))
    }

    /// The object in the version of this kind.
    ///
    /// # Errors
    /// It has yet to be asked for: see [`Self::fetch`].
    fn to(&self, kind: &'static Kind, object: &mut Value) -> Result<(), ApiError> {
        let Some(known) = self.0.as_ref().filter(|_| is_foreign(kind, object)) else { return Ok(()) };
        let mut known = known.lock();
        if let Some(done) = known.done.get(&(kind.version, object.to_string())) {
            done.clone_into(object);
            return Ok(());
        }
        known.wanted.push((kind, object.clone()));
        Err(ApiError::internal("an object has yet to be converted"))
    }

    /// A stored object as a kind serves it.
    ///
    /// # Errors
    /// As [`Self::to`].
    pub(crate) fn served(&self, kind: &'static Kind, object: &mut Value) -> Result<(), ApiError> {
        self.to(kind, object)?;
        kind.from_storage(object);
        Ok(())
    }

    /// An object of a kind as it is stored.
    ///
    /// # Errors
    /// As [`Self::to`].
    pub(crate) fn stored(&self, kind: &'static Kind, object: &mut Value) -> Result<(), ApiError> {
        self.to(kind.stored(), object)?;
        kind.to_storage(object);
        Ok(())
    }

    /// Whether anything is missing.
    pub(crate) fn lacks(&self) -> bool {
        self.0.as_ref().is_some_and(|known| !known.lock().wanted.is_empty())
    }
}

impl Request {
    /// The object of a record as the request's version serves it.
    ///
    /// # Errors
    /// It has yet to be converted.
    pub(crate) fn served(&self, record: &Record) -> Result<Value, ApiError> {
        let mut object = object::decode(record);
        self.conversions.served(self.target.kind, &mut object)?;
        Ok(object)
    }

    /// Makes the stored form of a served object.
    ///
    /// # Errors
    /// It has yet to be converted.
    pub(crate) fn to_storage(&self, object: &mut Value) -> Result<(), ApiError> {
        self.conversions.stored(self.target.kind, object)
    }
}

/// Whether an object has to be converted by a webhook to be one of this kind.
pub(crate) fn is_foreign(kind: &Kind, object: &Value) -> bool {
    kind.hooks.custom.is_some_and(|custom| custom.converts) && text(object, "/apiVersion") != kind.api_version()
}
