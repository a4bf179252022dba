//! Seeded property tests: the work of a write is linear in its input, and what is stored can be read back.
//!
//! Work is the number of values read through [`count_read`]. If it is linear in the length `n` of the input's lists,
//! it grows as much from `2n` to `3n` as from `n` to `2n`. A loop over all pairs of items adds about `n * n` to that.

use std::cell::Cell;

use api_json::{Map, json};

use super::*;
use crate::kinds::pod::POD;
use crate::kinds::{Ctx, KINDS, Kind};
use crate::managed::{self, Writer};
use crate::type_info::{self, Shape, Type};
use crate::{apply, patch};

thread_local! {
    pub(super) static READS: Cell<usize> = const { Cell::new(0) };
}

/// Shortest length of the generated lists.
const ITEMS: usize = 20;

const SEEDS: u64 = 4;

const WRITER: Writer<'static> = Writer {
    manager: "m",
    api_version: "v1",
    subresource: "",
    time: "2026-01-01T00:00:00Z",
    scope: managed::Scope::Except(&[]),
};

fn reads(run: impl FnOnce()) -> usize {
    let before = READS.get();
    run();
    READS.get() - before
}

fn assert_linear(what: &str, work: impl Fn(usize) -> usize) {
    let [one, two, three] = [1, 2, 3].map(|times| work(times * ITEMS));
    // A list that exceeds a limit of its own is not checked further, so the work may also drop between the sizes.
    let excess = three.saturating_sub(two).saturating_sub(if two > one { two - one } else { one });
    assert!(excess < ITEMS * ITEMS / 2, "{what}: {one}, {two} and {three} reads");
}

fn hash(seed: u64, name: &str) -> u64 {
    let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(23);
    name.bytes().fold(seed + 1, mix)
}

/// Generates objects whose size is linear in `items`: only the first item of a list has long lists of its own.
struct Generator {
    seed: u64,
    items: usize,
}

impl Generator {
    /// Seed 0 sets every field; the other seeds leave out a quarter of them.
    fn object(&self, ty: &'static Type, index: usize, depth: usize) -> Value {
        let mut object = Map::new();
        for field in ty.fields.iter().filter(|field| field.name != "managedFields") {
            let is_chosen = field.required || self.seed == 0 || !hash(self.seed, field.name).is_multiple_of(4);
            if let Some(value) = is_chosen.then(|| self.value(field.shape, index, depth)).flatten() {
                object.insert(field.name, value);
            }
        }
        object.into()
    }

    fn value(&self, shape: Shape, index: usize, depth: usize) -> Option<Value> {
        let is_first = index == 0;
        Some(match shape {
            Shape::String => format!("k{index}").into(),
            Shape::Int32 | Shape::Int64 | Shape::IntOrString => (index + 1).into(),
            Shape::Bool => true.into(),
            Shape::Quantity => "1".into(),
            // A schema contains itself through a dozen fields.
            Shape::Ref(id) if id.get().name.ends_with("JSONSchemaProps") => json!({ "type": "object" }),
            Shape::Ref(id) => self.object(id.get(), index, depth.checked_sub(if is_first { 1 } else { 4 })?),
            Shape::List(item) if is_first => (0..self.items).filter_map(|at| self.value(*item, at, depth)).collect(),
            Shape::Map(item) if is_first => {
                (0..self.items).filter_map(|at| Some((format!("k{at}"), self.value(*item, at, depth)?))).collect()
            }
            _ => return None,
        })
    }
}

fn generate(kind: &Kind, seed: u64, items: usize) -> Value {
    let ty = type_info::ty(kind.type_name()).expect("every kind has a type");
    Generator { seed, items }.object(ty, 0, 10)
}

/// Runs everything that a kind does on create and on update of each subresource.
fn write(kind: &Kind, mut object: Value) {
    let ctx = Ctx { now: jiff::Timestamp::UNIX_EPOCH };
    (kind.hooks().warnings)(&object);
    kind.default(&mut object);
    (kind.hooks().prepare_create)(&mut object.clone(), &ctx);
    kind.validate(&object, None, &mut Errors::new());

    let mut new = object.clone();
    (kind.hooks().prepare_update)(&mut new, &object);
    (kind.hooks().stamp)(&mut new, &object, &ctx);
    (kind.hooks().validate_update)(&new, &object, &mut Errors::new());

    for sub in kind.subresources().iter().filter(|sub| sub.type_name == kind.type_name()) {
        kind.prepare_subresource_update(sub, &mut new, &object);
        kind.hooks().validate_subresource.inspect(|validate| validate(sub.name, &new, &object, &mut Errors::new()));
    }
    kind.columns().iter().for_each(|column| _ = (column.cell)(&object, ctx.now));
}

#[test]
fn defaults_warnings_and_validation_of_every_kind_are_linear() {
    for kind in KINDS.iter().filter(|kind| kind.is_stored()) {
        for seed in 0..SEEDS {
            let what = format!("{} with seed {seed}", kind.kind());
            assert_linear(&what, |items| reads(|| write(kind, generate(kind, seed, items))));
        }
    }
}

#[test]
fn strategic_merge_managed_fields_and_apply_are_linear() {
    let ty = POD.ty().expect("a built-in type");
    for seed in 0..SEEDS {
        let pods = |items| (generate(&POD, 0, items), generate(&POD, seed, 2 * items));
        assert_linear("strategic merge", |items| {
            let (mut live, change) = pods(items);
            reads(|| patch::strategic_parsed(&mut live, &change, ty).expect("a valid patch"))
        });
        assert_linear("managed fields and apply", |items| {
            let (mut live, change) = pods(items);
            reads(|| {
                managed::update(None, &mut live, ty.into(), &WRITER);
                apply::apply(Some(&live), &change, ty.into(), &WRITER, true).expect("a valid configuration");
            })
        });
    }
}

fn json_patch(mut object: Value, operations: &[Value], times: usize) -> (Result<(), u16>, usize) {
    let patch = Value::from(operations.iter().cycle().take(operations.len() * times).cloned().collect::<Vec<_>>());
    let mut result = Ok(());
    let work = reads(|| result = patch::json(&mut object, patch.to_string().as_bytes()).map_err(|status| status.code));
    (result, work)
}

#[test]
fn json_patch_is_charged_for_repeated_work() {
    let object = || json!({ "x": vec![0; 100_000], "in": {} });
    let moves = |to: &str| {
        [json!({ "op": "move", "from": "/x", "path": to }), json!({ "op": "move", "from": to, "path": "/x" })]
    };

    assert_eq!(json_patch(object(), &moves("/y"), 5_000), (Ok(()), 0));
    assert_eq!(json_patch(object(), &moves("/in/y"), 2).0, Ok(()));

    let (result, work) = json_patch(object(), &moves("/in/y"), 5_000);
    assert!(result == Err(413) && work < PATCH_STEPS_MAX + 200_000, "{result:?} after {work} reads");

    let insert = |path: &str| json_patch(object(), &[json!({ "op": "add", "path": path, "value": 1 })], 10_000).0;
    assert_eq!((insert("/x/-"), insert("/x/0")), (Ok(()), Err(413)));

    // An index from the end is charged like any other.
    let double = json!({ "op": "copy", "from": "/a/-1", "path": "/a/-1/-" });
    assert_eq!(json_patch(json!({ "a": [[1]] }), &[double], 25).0, Err(422));
}

#[test]
fn strategic_patch_is_charged_for_repeated_merges() {
    let env: Vec<Value> = (0..2_000).map(|index| json!({ "name": format!("e{index}") })).collect();
    let merge = |times: usize| {
        let mut pod = json!({ "spec": { "containers": [{ "name": "c", "env": env }] } });
        let again = vec![json!({ "name": "c", "env": [{ "name": "x" }] }); times];
        let ty = POD.ty().expect("a built-in type");
        patch::strategic_parsed(&mut pod, &json!({ "spec": { "containers": again } }), ty).map_err(|status| status.code)
    };
    assert_eq!((merge(3), merge(20_000)), (Ok(()), Err(413)));
}

#[test]
fn errors_and_warnings_do_not_multiply_the_input() {
    let long = "\u{1}".repeat(100_000);
    let owner = json!({ "apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u", "controller": true });
    for metadata in
        [json!({ "managedFields": [{ "manager": long }] }), json!({ "ownerReferences": vec![owner; 5_000] })]
    {
        let mut errors = Errors::new();
        crate::object_meta::validate(&json!({ "metadata": metadata }), false, |_, _| Vec::new(), &mut errors);
        assert!(errors.is_full() && errors.0.len() < 20, "{} errors", errors.0.len());
        assert!(errors.to_string().ends_with("(further errors are not shown)"));
    }

    let volume = json!({ "name": long, "configMap": { "name": long, "items": vec![json!({ "path": "a" }); 5_000] } });
    let container = json!({ "ports": vec![json!({ "containerPort": 1 }); 5_000] });
    let warnings = (POD.hooks().warnings)(&json!({ "spec": { "volumes": [volume], "containers": [container] } }));
    assert!(!warnings.is_empty() && warnings.iter().map(String::len).sum::<usize>() < 1 << 20);
}

/// JSON of this depth. Its strings contain brackets and escapes.
fn nested(seed: u64, levels: usize) -> String {
    let is_list = |level: usize| hash(seed, &level.to_string()).is_multiple_of(2);
    let open: String = (0..levels).map(|level| if is_list(level) { r#"["]\\","# } else { r#"{"\"{":"# }).collect();
    let close: String = (0..levels).rev().map(|level| if is_list(level) { ",1]" } else { r#","z":2}"# }).collect();
    format!("{open}0{close}")
}

#[test]
fn accepted_depth_round_trips_and_stored_json_parses() {
    for seed in 0..SEEDS {
        for levels in (95..135).chain([50_000]) {
            let json = nested(seed, levels);
            let read = parse_stored(json.as_bytes()).expect("stored JSON is readable");
            assert_eq!(depth(&read), if levels < 128 { levels } else { CUT_DEPTH });
            let mut errors = Errors::new();
            check_depth(&read, None, &mut errors);
            assert_eq!(errors.is_empty(), crate::strict::parse(json.as_bytes()).is_ok(), "{levels} levels");
        }
    }
    assert!(parse_stored(b"]]{\"a\\").is_err());
}
