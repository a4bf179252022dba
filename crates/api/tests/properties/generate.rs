//! Generates random objects from the built-in schemas.

use api::type_info::{Field, ListKind, Shape, Type};
use api_json::{Map, Value, json};

/// Maximum depth of generated objects. A container's probes are five levels below the pod.
const DEPTH: usize = 6;

/// An optional field is set with a probability of one in this number.
const OPTIONAL_ONE_IN: usize = 3;

/// Maximum number of list items and map entries.
const ITEMS_MAX: usize = 3;

/// A seeded SplitMix64 generator. See <https://prng.di.unimi.it/splitmix64.c>.
pub(crate) struct Random(u64);

impl Random {
    pub(crate) const fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns a number below `end`.
    pub(crate) const fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % end as u64) as usize
    }

    fn one_of<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())].clone()
    }
}

/// Generates an object of this type. `include` selects the fields that may be set.
pub(crate) fn object(ty: &'static Type, random: &mut Random, include: fn(&Field) -> bool) -> Value {
    Generator { random, include }.object(ty, DEPTH)
}

struct Generator<'a> {
    random: &'a mut Random,
    include: fn(&Field) -> bool,
}

impl Generator<'_> {
    fn object(&mut self, ty: &'static Type, depth: usize) -> Value {
        let mut object = Map::new();
        for field in &ty.fields {
            let chosen = field.required || self.random.below(OPTIONAL_ONE_IN) == 0;
            if chosen
                && (self.include)(field)
                && let Some(left) = depth.checked_sub(1)
                && let Some(value) = self.field(field, left)
            {
                object.insert(field.name, value);
            }
        }

        object.into()
    }

    fn field(&mut self, field: &Field, depth: usize) -> Option<Value> {
        let Shape::List(element) = field.shape else { return self.shape(field.shape, depth) };
        let count = 1 + self.random.below(ITEMS_MAX);
        let items: Option<Vec<Value>> = (0..count).map(|_| self.shape(*element, depth)).collect();
        let mut items = items?;

        match &field.list {
            // Unique items, in varying order.
            ListKind::Set => {
                let first = self.random.below(ITEMS_MAX);
                for (at, item) in items.iter_mut().enumerate() {
                    *item = distinct_scalar(Some(*element), (first + at) % 4);
                }
            }
            ListKind::Map(keys) => {
                let first = self.random.below(ITEMS_MAX);
                for (at, item) in items.iter_mut().enumerate() {
                    for key in keys.iter() {
                        set_key(item, *element, key, 1 + (first + at) % 4);
                    }
                }
            }
            ListKind::Unmarked | ListKind::Atomic => {}
        }

        Some(items.into())
    }

    fn shape(&mut self, shape: Shape, depth: usize) -> Option<Value> {
        let number = 1 + self.random.below(9);
        Some(match shape {
            Shape::String => self.random.one_of(&["a", "b", "c"]).into(),
            Shape::Int32 | Shape::Int64 => json!(number),
            Shape::Bool => true.into(),
            Shape::Double => json!(0.5),
            Shape::Bytes => "AP8=".into(),
            Shape::Time => format!("2026-01-01T00:00:0{number}Z").into(),
            Shape::MicroTime => format!("2026-01-01T00:00:00.00000{number}Z").into(),
            Shape::Quantity => self.random.one_of(&["1", "500m", "2Gi"]).into(),
            Shape::IntOrString if number.is_multiple_of(2) => "web".into(),
            Shape::IntOrString => json!(number),
            Shape::Ref(id) => self.object(id.get(), depth),
            Shape::List(element) => json!([self.shape(*element, depth)?]),
            Shape::Map(element) => {
                let mut map = Map::new();
                for key in ["x", "y", "z"].iter().take(1 + self.random.below(ITEMS_MAX)) {
                    map.insert(*key, self.shape(*element, depth)?);
                }
                map.into()
            }
            Shape::Any | Shape::RawExtension | Shape::FieldsV1 | Shape::Json => json!({ "f:a": { ".": [number] } }),
            Shape::SchemaOrArray => self.random.one_of(&[json!({ "type": "a" }), json!([{ "type": "a" }, {}])]),
            Shape::SchemaOrBool => self.random.one_of(&[json!({ "type": "a" }), json!(true), json!(false)]),
            Shape::SchemaOrStrings => self.random.one_of(&[json!({ "type": "a" }), json!(["a", "b"])]),
        })
    }
}

/// Sets a key field of a list item to a unique value.
fn set_key(item: &mut Value, element: Shape, key: &str, number: usize) {
    let field = element.object().and_then(|ty| ty.field(key));
    item[key] = distinct_scalar(field.map(|field| field.shape), number);
}

/// Returns a distinct scalar for each number.
fn distinct_scalar(shape: Option<Shape>, number: usize) -> Value {
    match shape {
        Some(Shape::Int32 | Shape::Int64) => json!(number),
        _ => format!("k{number}").into(),
    }
}
