//! Checks values against `serde_json::Value`, and checks what stays shared.

use std::collections::BTreeMap;

use proptest::prelude::*;
use serde::{Deserialize, Serialize};
use serde_json::Value as Plain;

use crate::{Map, Value, from_value, json, parse_unique, to_value};

const KEY: &str = "[a-c0/~é]{0,3}";

fn plain() -> impl Strategy<Value = Plain> {
    let leaf = prop_oneof![
        Just(Plain::Null),
        any::<bool>().prop_map(Plain::from),
        any::<i64>().prop_map(Plain::from),
        any::<u64>().prop_map(Plain::from),
        (-99..99).prop_map(|n| Plain::from(f64::from(n) / 4.0)),
        "(.|[\\x00-\\x20\",\\\\]){0,4}".prop_map(Plain::from),
    ];
    leaf.prop_recursive(3, 64, 8, |inner| {
        let fields = prop::collection::btree_map(KEY, inner.clone(), 0..8).prop_map(Plain::from_iter);
        prop_oneof![prop::collection::vec(inner, 0..4).prop_map(Plain::from), fields]
    })
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn reads_and_prints_like_serde_json(plain in plain(), pointer in "(/?[a-c0+1]{0,2}(~[01])?){0,3}") {
        let value: Value = serde_json::from_str(&plain.to_string()).unwrap();
        prop_assert_eq!(value.to_string(), plain.to_string());
        let mut written = Vec::new();
        value.write_json(&mut written);
        prop_assert_eq!(String::from_utf8(written).unwrap(), plain.to_string());
        prop_assert_eq!(format!("{value:#}"), format!("{plain:#}"));
        prop_assert_eq!(&value, &Value::from(plain.clone()));
        prop_assert_eq!(&from_value::<Plain>(value.clone()).unwrap(), &plain);
        let expected = plain.pointer(&pointer).cloned().map(Value::from);
        prop_assert_eq!(value.pointer(&pointer), expected.as_ref());
        prop_assert_eq!(value.clone().pointer_mut(&pointer).cloned(), expected);
    }

    /// Long runs outgrow the vector layout.
    #[test]
    fn changes_like_a_btree_map_and_leaves_clones_alone(steps in prop::collection::vec((0..6, KEY), 0..300)) {
        let mut map = Map::new();
let mut model = BTreeMap::new();
        let mut clones = Vec::new();
        for (number, (step, key)) in steps.into_iter().enumerate() {
            let value = Value::from(number);
            match step {
                0 => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                1 => prop_assert_eq!(map.get_mut(&key).map(Value::take), model.get_mut(&key).map(Value::take)),
                2 => prop_assert_eq!(map.entry(&key).or_insert(value.clone()), model.entry(key).or_insert(value)),
                3 => clones.push((map.clone(), model.clone())),
                _ => prop_assert_eq!(map.insert(&key, value.clone()), model.insert(key, value)),
            }
        }
        for (map, model) in clones.into_iter().chain([(map, model)]) {
            prop_assert!(map.iter().eq(&model));
            prop_assert_eq!(&map, &model.clone().into_iter().rev().collect());
            prop_assert!(map.into_iter().eq(model));
        }
    }
}

#[test]
fn last_duplicate_key_wins() {
    let value: Value = serde_json::from_str(r#"{"b":1,"a":2,"b":3,"a":4,"b":5}"#).unwrap();
    assert_eq!(value.to_string(), r#"{"a":4,"b":5}"#);
}

#[test]
fn parse_unique_rejects_duplicates_at_any_depth() {
    assert_eq!(parse_unique(br#"{"b":[{"a":1}],"a":2}"#), Some(json!({"a": 2, "b": [{"a": 1}]})));
    for text in [r#"{"a":1,"a":1}"#, r#"[{"b":{"a":1,"c":2,"a":3}}]"#, "{} {}", "{"] {
        assert_eq!(parse_unique(text.as_bytes()), None, "{text}");
    }
}

#[test]
fn every_change_clears_the_notes_on_its_path() {
    let changes: [fn(&mut Map); 8] = [
        |map| _ = map.insert("c", json!(1)),
        |map| _ = map.remove("a"),
        |map| map["a"]["x"] = json!(2),
        |map| _ = map.entry("a").or_insert(Value::Null),
        |map| map.retain(|_, _| true),
        |map| _ = map.values_mut(),
        |map| map.extend([("c".to_owned(), Value::Null)]),
        Map::clear,
    ];
    for (change, is_shared) in changes.into_iter().flat_map(|change| [(change, false), (change, true)]) {
        let mut map: Map = serde_json::from_str(r#"{"a":{"x":1},"b":{"y":1}}"#).unwrap();
        let sibling = map["b"].as_object().unwrap().clone();
        map.set_note(1, 7);
        sibling.set_note(1, 8);
        let clone = is_shared.then(|| map.clone());
        change(&mut map);
        assert_eq!(map.note(1), 0);
        assert!(clone.is_none_or(|clone| clone.note(1) == 7));
        assert!(map.get("b").and_then(Value::as_object).is_none_or(|sibling| sibling.note(1) == 8));
    }
}

#[test]
fn interning_shares_equal_objects_until_they_change() {
    let interned = |number: u32| {
        let mut map: Map = serde_json::from_str(&format!(r#"{{"interned":{{"a":[{number}]}}}}"#)).unwrap();
        map.intern();
        map
    };

    let first = interned(0);
    let mut second = interned(0);
    assert!(first.is_same(&second));

    second["interned"] = Value::Null;
    assert_eq!(first["interned"], json!({"a": [0]}));

    // More objects than slots, so some collide.
    let all: Vec<Map> = (0..3000).map(interned).collect();
    assert!(all.iter().zip(0..).all(|(map, number): (_, u32)| map["interned"]["a"][0] == number));
}

fn is_same(a: &Value, b: &Value) -> bool {
    a.as_object().zip(b.as_object()).is_some_and(|(a, b)| a.is_same(b))
}

#[test]
fn copies_only_the_path_to_a_change() {
    let old = json!({"spec": {"nodeName": "a"}, "status": {"phase": "Pending"}});
    let mut new = old.clone();
    assert!(new.pointer_mut("/spec/hostname").is_none() && new.as_object_mut().unwrap().remove("absent").is_none());
    assert!(is_same(&old, &new));

    new["status"]["phase"] = "Running".into();
    assert_eq!(old["status"]["phase"], "Pending");
    assert!(is_same(&old["spec"], &new["spec"]));
    assert!(is_same(&old, &json!({"items": vec![Some(&old)]})["items"][0]));
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Shape {
    Point,
    Circle(u8),
    Line(i8, i8),
    Named { name: Option<String>, ports: BTreeMap<u16, bool> },
}

#[test]
fn converts_typed_data() {
    let named = Shape::Named { name: None, ports: [(80, true)].into() };
    let shapes = vec![Shape::Point, Shape::Circle(1), Shape::Line(-1, 2), named];
    let key = String::from("Line");
    let expected =
        json!(["Point", {"Circle": 1}, {key: [-1, 1 + 1]}, {"Named": {"name": null, "ports": {"80": true},}}]);

    assert_eq!(to_value(&shapes).unwrap(), expected);
    assert_eq!(json!(shapes), expected);
    assert_eq!(from_value::<Vec<Shape>>(expected).unwrap(), shapes);

    for wrong in [json!(1), json!({"Circle": 256}), json!({"Circle": 1, "Point": null}), json!({"Line": [1, 2, 3]})] {
        assert!(from_value::<Shape>(wrong).is_err());
    }
}
