//! Typed views of the custom resources, which `api-views` does not cover.
//!
//! A cluster can install any version of their schemas. As in `api-views`, a field that is absent or has another type
//! therefore reads as empty, instead of failing the whole object.

pub(crate) mod gateway_api;
pub(crate) mod traefik;

use api_json::Value;

/// The type of a view's field.
trait Field<'a> {
    fn read(value: &'a Value) -> Self;
}

impl<'a> Field<'a> for &'a Value {
    fn read(value: &'a Value) -> Self {
        value
    }
}

impl<'a, T> Field<'a> for &'a api_views::Typed<T> {
    fn read(value: &'a Value) -> Self {
        api_views::Typed::of(value)
    }
}

impl<'a> Field<'a> for &'a str {
    fn read(value: &'a Value) -> Self {
        value.as_str().unwrap_or_default()
    }
}

impl Field<'_> for bool {
    fn read(value: &Value) -> Self {
        value.as_bool().unwrap_or_default()
    }
}

impl Field<'_> for Option<u64> {
    fn read(value: &Value) -> Self {
        value.as_u64()
    }
}

impl Field<'_> for Option<u16> {
    fn read(value: &Value) -> Self {
        value.as_u64()?.try_into().ok()
    }
}

impl Field<'_> for Vec<String> {
    fn read(value: &Value) -> Self {
        value.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
    }
}

impl<'a, T: Field<'a>> Field<'a> for Option<T> {
    fn read(value: &'a Value) -> Self {
        if value.is_null() { None } else { Some(T::read(value)) }
    }
}

impl<'a, T: Field<'a>> Field<'a> for Vec<T> {
    fn read(value: &'a Value) -> Self {
        value.as_array().into_iter().flatten().map(T::read).collect()
    }
}

/// Declares wrappers around `&'a Value`. Each line of one names an accessor, its type and its JSON pointer.
macro_rules! views {
    ($($(#[$doc:meta])* $view:ident { $($accessor:ident: $type:ty = $pointer:literal,)* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy)]
        pub(crate) struct $view<'a>(pub(crate) &'a Value);

        impl<'a> super::Field<'a> for $view<'a> {
            fn read(value: &'a Value) -> Self {
                Self(value)
            }
        }

        impl<'a> $view<'a> {$(
            pub(crate) fn $accessor(self) -> $type {
                super::Field::read(api::kinds::read::at(self.0, $pointer).unwrap_or(&Value::Null))
            }
        )*}
    )*};
}

use views;
