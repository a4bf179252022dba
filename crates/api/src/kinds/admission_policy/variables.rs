//! The type of `variables`, which has a field for each variable that a policy has declared so far.

use std::collections::BTreeMap;

use api_cel::Type;
use api_cel::types::Fields;

#[derive(Debug, Default)]
pub(super) struct Variables(BTreeMap<String, Type<'static>>);

impl Fields for Variables {
    fn name(&self) -> &'static str {
        "kubernetes.variables"
    }

    fn field(&self, name: &str) -> Option<Type<'_>> {
        self.0.get(name).cloned()
    }
}

impl Variables {
    pub(super) fn declare(&mut self, name: &str, ty: Type<'static>) {
        self.0.insert(name.to_owned(), ty);
    }
}

/// The type of a variable whose expression has this type. As upstream, objects and optionals become `dyn`.
pub(super) fn declared_type(ty: &Type<'_>) -> Type<'static> {
    match ty {
        Type::Null => Type::Null,
        Type::Bool => Type::Bool,
        Type::Int => Type::Int,
        Type::Uint => Type::Uint,
        Type::Double => Type::Double,
        Type::Text => Type::Text,
        Type::Bytes => Type::Bytes,
        Type::Duration => Type::Duration,
        Type::Time => Type::Time,
        Type::List(item) => Type::list(declared_type(item)),
        Type::Map(key, value) => Type::map(declared_type(key), declared_type(value)),
        _ => Type::Any,
    }
}
