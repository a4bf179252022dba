//! The per-request cache of objects that a conversion webhook has converted.

use std::collections::HashMap;
use std::sync::Arc;

use api::kinds::Kind;
use api::kinds::read::text;
use api_json::Value;
use parking_lot::Mutex;
use store::Record;

use super::Request;
use crate::object;
use crate::status::ApiError;

/// The conversions of one request, both completed and pending.
#[derive(Clone, Debug, Default)]
pub struct Conversions(pub(crate) Option<Arc<Mutex<ConversionCache>>>);

#[derive(Debug, Default)]
pub(crate) struct ConversionCache {
    /// Converted objects, keyed by target version and source JSON.
    pub(crate) done: HashMap<(String, String), Value>,
    pub(crate) pending: Vec<(Kind, Value)>,
}

impl Conversions {
    /// Creates the state for a request on `kind`. It is empty unless the kind has a conversion webhook.
    #[must_use]
    pub fn of(kind: &Kind) -> Self {
        Self(kind.custom().is_some_and(|custom| custom.converts).then(Arc::default))
    }

    /// Converts `object` to the version of `kind`.
    ///
    /// # Errors
    /// Fails if the conversion is still pending. See [`Self::fetch`].
    fn to(&self, kind: &Kind, object: &mut Value) -> Result<(), ApiError> {
        let Some(cache) = self.0.as_ref().filter(|_| needs_conversion(kind, object)) else { return Ok(()) };
        let mut cache = cache.lock();
        if let Some(done) = cache.done.get(&(kind.version().to_owned(), object.to_string())) {
            done.clone_into(object);
            return Ok(());
        }

        cache.pending.push((kind.clone(), object.clone()));
        Err(ApiError::internal("an object has yet to be converted"))
    }

    /// Converts a stored object to the served version.
    ///
    /// # Errors
    /// See [`Self::to`].
    pub(crate) fn served(&self, kind: &Kind, object: &mut Value) -> Result<(), ApiError> {
        self.to(kind, object)?;
        kind.from_storage(object);
        Ok(())
    }

    /// Converts a served object to the storage version.
    ///
    /// # Errors
    /// See [`Self::to`].
    pub(crate) fn stored(&self, kind: &Kind, object: &mut Value) -> Result<(), ApiError> {
        self.to(kind.stored(), object)?;
        kind.to_storage(object);
        Ok(())
    }

    /// Returns whether any conversion is pending.
    pub(crate) fn has_pending(&self) -> bool {
        self.0.as_ref().is_some_and(|cache| !cache.lock().pending.is_empty())
    }
}

impl Request {
    /// Returns a record's object in the version of the request.
    ///
    /// # Errors
    /// Fails if the conversion is still pending.
    pub(crate) fn served(&self, record: &Record) -> Result<Value, ApiError> {
        let mut object = object::decode(record);
        self.conversions.served(&self.target.kind, &mut object)?;
        Ok(object)
    }

    /// Converts a served object to its stored form.
    ///
    /// # Errors
    /// Fails if the conversion is still pending.
    pub(crate) fn to_storage(&self, object: &mut Value) -> Result<(), ApiError> {
        self.conversions.stored(&self.target.kind, object)
    }
}

/// Returns whether `object` needs a webhook to be converted to `kind`.
pub(crate) fn needs_conversion(kind: &Kind, object: &Value) -> bool {
    kind.custom().is_some_and(|custom| custom.converts) && text(object, "/apiVersion") != kind.api_version()
}
