//! The `json!` macro.

/// Builds a [`Value`](crate::Value) from a JSON literal with Rust expressions in it.
///
/// Expressions are borrowed. A value is cloned and therefore shared, and any other type is serialized.
///
/// # Panics
/// If an expression has no JSON form, such as a map whose keys are not strings.
#[macro_export]
macro_rules! json {
    (null) => { $crate::Value::Null };
    ([]) => { $crate::Value::Array(::std::vec::Vec::new()) };
    ({}) => { $crate::Value::Object($crate::Map::new()) };
    ([$($items:tt)+]) => { $crate::json_items!([] $($items)+) };
    ({$($fields:tt)+}) => { $crate::json_fields!([] $($fields)+) };
    ($other:expr) => {{
        #[allow(unused_imports)]
        use $crate::support::{ByCloning as _, BySerializing as _};
        (&$crate::support::Operand(&$other)).convert()
    }};
}

/// Moves the items of an array into the brackets one by one. An item of one token tree may be JSON, and a longer one is
/// an expression.
#[doc(hidden)]
#[macro_export]
macro_rules! json_items {
    ([$($done:expr,)*]) => { $crate::Value::Array(::std::vec![$($done),*]) };
    ([$($done:expr,)*] $item:tt $(, $($rest:tt)*)?) => {
        $crate::json_items!([$($done,)* $crate::json!($item),] $($($rest)*)?)
    };
    ([$($done:expr,)*] $item:expr $(, $($rest:tt)*)?) => {
        $crate::json_items!([$($done,)* $crate::json!($item),] $($($rest)*)?)
    };
}

/// Like `json_items`, for the fields of an object.
#[doc(hidden)]
#[macro_export]
macro_rules! json_fields {
    ([$($done:expr,)*]) => { $crate::support::object(&mut [$($done),*]) };
    ([$($done:expr,)*] $key:tt : $value:tt $(, $($rest:tt)*)?) => {
        $crate::json_fields!([$($done,)* (&$key[..], $crate::json!($value)),] $($($rest)*)?)
    };
    ([$($done:expr,)*] $key:tt : $value:expr $(, $($rest:tt)*)?) => {
        $crate::json_fields!([$($done,)* (&$key[..], $crate::json!($value)),] $($($rest)*)?)
    };
    ([$($done:expr,)*] $first:tt $($rest:tt)+) => { $crate::json_key!([$($done,)*] [$first] $($rest)+) };
}

/// Puts a key of several token trees in parentheses.
#[doc(hidden)]
#[macro_export]
macro_rules! json_key {
    ($done:tt [$($key:tt)+] : $($rest:tt)+) => { $crate::json_fields!($done ($($key)+) : $($rest)+) };
    ($done:tt [$($key:tt)+] $next:tt $($rest:tt)+) => { $crate::json_key!($done [$($key)+ $next] $($rest)+) };
}

/// The code that the macro's expansion calls.
///
/// Method lookup prefers `ByCloning`, which needs no further borrow of the operand, and falls back to `BySerializing`.
#[allow(missing_docs)]
pub mod support {
    use std::sync::Arc;

    use serde::Serialize;

    use crate::key::Key;
    use crate::{Map, Value};

    pub fn object(fields: &mut [(&str, Value)]) -> Value {
        Value::Object(Map::from_fields(fields.iter_mut().map(|(key, value)| (Key::new(key), value.take())).collect()))
    }

    pub struct Operand<'a, T: ?Sized>(pub &'a T);

    pub trait ByCloning {
        fn convert(&self) -> Value;
    }

    impl<T: ToValue + ?Sized> ByCloning for Operand<'_, T> {
        fn convert(&self) -> Value {
            self.0.to_value()
        }
    }

    pub trait BySerializing {
        fn convert(&self) -> Value;
    }

    impl<T: Serialize + ?Sized> BySerializing for &Operand<'_, T> {
        fn convert(&self) -> Value {
            crate::to_value(self.0).expect("the expression in json! has a JSON form")
        }
    }

    pub trait ToValue {
        fn to_value(&self) -> Value;
    }

    macro_rules! by_cloning {
        ($($type:ty),+) => {$(
            impl ToValue for $type {
                fn to_value(&self) -> Value {
                    self.to_owned().into()
                }
            }
        )+};
    }

    by_cloning!(Value, Map, str, String, bool, f64, i8, i16, i32, i64, isize, u8, u16, u32, u64, usize);

    impl<T: ToValue + ?Sized> ToValue for &T {
        fn to_value(&self) -> Value {
            (**self).to_value()
        }
    }

    impl<T: ToValue + ?Sized> ToValue for Arc<T> {
        fn to_value(&self) -> Value {
            (**self).to_value()
        }
    }

    impl<T: ToValue> ToValue for Option<T> {
        fn to_value(&self) -> Value {
            self.as_ref().map_or(Value::Null, T::to_value)
        }
    }

    impl<T: ToValue> ToValue for [T] {
        fn to_value(&self) -> Value {
            self.iter().map(T::to_value).collect()
        }
    }

    impl<T: ToValue> ToValue for Vec<T> {
        fn to_value(&self) -> Value {
            self.as_slice().to_value()
        }
    }
}
