//! Parses `type_info.txt`. The file is compiled in and tests parse every line, so a malformed line is a bug and panics.

use std::num::NonZeroU16;

use super::{Field, ListKind, Patch, Shape, Table, Type, TypeId, by_value, omitted, zero_values};

/// The one field that is merged per field although its type is atomic: a user and the binder both write to it.
const GRANULAR: (&str, &str) = ("io.k8s.api.core.v1.PersistentVolumeSpec", "claimRef");

/// The prefix that references omit from type names.
const NAME_PREFIX: &str = "io.k8s.";

/// The panic message for a malformed table.
const TESTED: &str = "type_info.txt is generated and checked by tests";

/// Parses the whole table.
pub(super) fn table(text: &'static str) -> Table {
    let lines = || text.lines().filter(|line| !line.starts_with('#'));
    let heads = || lines().filter(|line| !line.starts_with(' '));
    let names: Vec<&str> = heads().map(|line| line.split(' ').next().expect("split yields one")).collect();

    let mut types: Vec<Type> = heads().map(head).collect();
    let mut fields: Vec<Vec<Field>> = types.iter().map(|_| Vec::new()).collect();
    // The first type's line wraps this to 0.
    let mut current = usize::MAX;
    for line in lines() {
        match line.strip_prefix(' ') {
            Some(line) => fields[current].push(field(line, &names, &types)),
            None => current = current.wrapping_add(1),
        }
    }

    for ((ty, mut fields), number) in types.iter_mut().zip(fields).zip(1..) {
        ty.number = NonZeroU16::new(number);
        for field in &mut fields {
            field.disabled = crate::gates::is_disabled(ty.name, field.name);
            field.by_value = by_value::is_by_value(ty.name, field) && !field.disabled;
            field.atomic &= (ty.name, field.name) != GRANULAR;
            field.zero = zero_values::written(ty.name, field);
            field.omits_zero = omitted::if_zero(ty.name, field);
        }
        ty.numbered = numbered(&fields);
        ty.fields = fields.into();
    }

    let with_kind = types.iter().zip(0..).filter_map(|(ty, index)| Some((ty.kind?, TypeId(index))));
    let mut kinds: Vec<_> = with_kind.collect();
    kinds.sort_unstable_by_key(|(kind, _)| *kind);
    Table { types, kinds }
}

/// Returns the indexes of the fields that have a protobuf number, sorted by their number paths.
fn numbered(fields: &[Field]) -> Box<[u16]> {
    let with_number =
        fields.iter().zip(0..).filter_map(|(field, position)| Some((&*field.via, field.number?, position)));
    let mut sorted: Vec<(&[u32], u32, u16)> = with_number.collect();
    sorted.sort_unstable_by_key(|(via, number, _)| via.iter().chain([number]).copied().collect::<Vec<_>>());
    sorted.into_iter().map(|(_, _, position)| position).collect()
}

fn head(line: &'static str) -> Type {
    let mut tokens = line.split(' ');
    let name = tokens.next().expect(TESTED);
    let mut ty =
        Type { name, kind: None, atomic: false, fields: Box::default(), numbered: Box::default(), number: None };

    for token in tokens {
        match token.split_once('=') {
            Some(("kind", path)) => ty.kind = Some(kind(path)),
            None if token == "atomic" => ty.atomic = true,
            _ => panic!("`{token}`: {TESTED}"),
        }
    }

    ty
}

fn kind(path: &'static str) -> (&'static str, &'static str, &'static str) {
    let (group, rest) = path.split_once('/').expect(TESTED);
    let (version, kind) = rest.split_once('/').expect(TESTED);
    (group, version, kind)
}

fn field(line: &'static str, names: &[&str], types: &[Type]) -> Field {
    let mut tokens = line.split(' ');
    let name = tokens.next().expect(TESTED);
    let (number, via) = number(tokens.next().expect(TESTED));
    let shape = shape(tokens.next().expect(TESTED), names);

    let mut field = Field {
        name,
        shape,
        number,
        via,
        required: false,
        wrapped: false,
        list: ListKind::Unmarked,
        patch: Patch::default(),
        atomic: matches!(shape, Shape::Ref(TypeId(index)) if types[usize::from(index)].atomic),
        default: None,
        by_value: false,
        zero: None,
        omits_zero: false,
        disabled: false,
    };

    tokens.for_each(|token| parse_attribute(&mut field, token));
    field
}

fn parse_attribute(field: &mut Field, token: &'static str) {
    match token.split_once('=') {
        None if token == "required" => field.required = true,
        None if token == "atomic" => field.atomic = true,
        None if token == "wrapped" => field.wrapped = true,
        Some(("list", kind)) => field.list = list(kind),
        Some(("patch", strategy)) => field.patch.strategy = Some(strategy),
        Some(("key", key)) => field.patch.merge_key = Some(key),
        Some(("default", json)) => field.default = Some(json),
        _ => panic!("`{token}`: {TESTED}"),
    }
}

fn number(token: &str) -> (Option<u32>, Box<[u32]>) {
    let mut path: Vec<u32> = token.split('.').filter_map(|part| part.parse().ok()).collect();
    (path.pop(), path.into())
}

fn list(token: &'static str) -> ListKind {
    match token.strip_prefix("map(").and_then(|rest| rest.strip_suffix(')')) {
        Some(keys) => ListKind::Map(keys.split(',').collect()),
        None if token == "set" => ListKind::Set,
        None if token == "atomic" => ListKind::Atomic,
        None => panic!("`{token}`: {TESTED}"),
    }
}

/// Parses a shape. Element shapes are leaked so that `Shape` can be `Copy`; the table is never freed anyway.
#[expect(clippy::disallowed_methods, reason = "the table is parsed once")]
fn shape(token: &str, names: &[&str]) -> Shape {
    if let Some(inner) = token.strip_prefix("[]") {
        return Shape::List(Box::leak(Box::new(shape(inner, names))));
    }
    if let Some(inner) = token.strip_prefix("{}") {
        return Shape::Map(Box::leak(Box::new(shape(inner, names))));
    }
    if let Some(name) = token.strip_prefix('@') {
        let order = |known: &&str| known.strip_prefix(NAME_PREFIX).unwrap_or(known).cmp(name);
        let index = names.binary_search_by(order).expect(TESTED);
        return Shape::Ref(TypeId(index.try_into().expect("fewer than 65,536 types")));
    }

    let found = PLAIN.iter().find(|(known, _)| *known == token);
    found.unwrap_or_else(|| panic!("`{token}`: {TESTED}")).1
}

/// The table's tokens for shapes that contain no other shape.
const PLAIN: &[(&str, Shape)] = &[
    ("string", Shape::String),
    ("int32", Shape::Int32),
    ("int64", Shape::Int64),
    ("bool", Shape::Bool),
    ("double", Shape::Double),
    ("bytes", Shape::Bytes),
    ("time", Shape::Time),
    ("microtime", Shape::MicroTime),
    ("quantity", Shape::Quantity),
    ("intorstring", Shape::IntOrString),
    ("any", Shape::Any),
    ("rawextension", Shape::RawExtension),
    ("fieldsv1", Shape::FieldsV1),
    ("json", Shape::Json),
    ("schemaorarray", Shape::SchemaOrArray),
    ("schemaorbool", Shape::SchemaOrBool),
    ("schemaorstrings", Shape::SchemaOrStrings),
];
