//! Changes one field of each shape.

use api_json::Value;
use bytemuck::TransparentWrapper;

use crate::Typed;

/// An absent field is added as null, and becomes an object when one of its own fields is set.
pub(crate) fn object<'a, T>(parent: &'a mut Value, name: &str) -> &'a mut Typed<T> {
    Typed::of_mut(&mut parent[name])
}

/// An absent list stays absent.
pub(crate) fn objects<'a, T>(parent: &'a mut Value, name: &str) -> &'a mut [Typed<T>] {
    match parent.get_mut(name).and_then(Value::as_array_mut) {
        Some(items) => Typed::wrap_slice_mut(items),
        None => &mut [],
    }
}
