//! The wrapper that gives a JSON value a type.

use std::borrow::Borrow;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use api_json::Value;
use api_json::support::ToValue;
use bytemuck::TransparentWrapper;

/// A JSON object of the API type that `T` stands for. Cloning takes constant time.
#[repr(transparent)]
pub struct Typed<T>(pub(crate) Value, PhantomData<fn() -> T>);

// SAFETY: the struct is `repr(transparent)` over `Value`, and has no invariant of its own.
#[allow(unsafe_code)]
unsafe impl<T> TransparentWrapper<Value> for Typed<T> {}

impl<T> Typed<T> {
    /// Views a value as this type.
    #[must_use]
    pub fn of(value: &Value) -> &Self {
        Self::wrap_ref(value)
    }

    /// Views each value as this type.
    #[must_use]
    pub fn of_slice(values: &[Value]) -> &[Self] {
        Self::wrap_slice(values)
    }

    /// Views a value as this type, for changing it.
    #[must_use]
    pub fn of_mut(value: &mut Value) -> &mut Self {
        Self::wrap_mut(value)
    }

    /// Returns the value, for code that handles any kind.
    #[must_use]
    pub fn as_value(&self) -> &Value {
        &self.0
    }

    /// Returns the value, for changes that have no accessor.
    #[must_use]
    pub fn as_value_mut(&mut self) -> &mut Value {
        &mut self.0
    }

    /// Returns whether the field that this view was read from is absent or null.
    #[must_use]
    pub fn is_null(&self) -> bool {
        self.0.is_null()
    }

    /// Returns a copy without the type.
    #[must_use]
    pub fn to_value(&self) -> Value {
        self.0.clone()
    }
}

impl<T> AsRef<Value> for Typed<T> {
    fn as_ref(&self) -> &Value {
        &self.0
    }
}

impl<T> Borrow<Value> for Typed<T> {
    fn borrow(&self) -> &Value {
        &self.0
    }
}

impl<T> From<Value> for Typed<T> {
    fn from(value: Value) -> Self {
        Self(value, PhantomData)
    }
}

impl<T> From<Arc<Value>> for Typed<T> {
    fn from(value: Arc<Value>) -> Self {
        Arc::unwrap_or_clone(value).into()
    }
}

impl<T> From<Typed<T>> for Value {
    fn from(typed: Typed<T>) -> Self {
        typed.0
    }
}

impl<T> ToValue for Typed<T> {
    fn to_value(&self) -> Value {
        self.0.clone()
    }
}

impl<T> Clone for Typed<T> {
    fn clone(&self) -> Self {
        self.0.clone().into()
    }
}

impl<T> PartialEq for Typed<T> {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}

impl<T> PartialEq<Typed<T>> for Value {
    fn eq(&self, other: &Typed<T>) -> bool {
        *self == other.0
    }
}

impl<T> Eq for Typed<T> {}

impl<T> fmt::Debug for Typed<T> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}
