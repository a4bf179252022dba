//! Changes one field of an object, guided by its schema and a seed.

use cluster::SeededRng;
use serde_json::{Map, Value, json};

use crate::api::schema::{FieldPath, Schema, Step};
use crate::json::{items, text};

/// Strings at the boundaries of common validation rules.
const STRINGS: &[&str] = &[
    "a",
    "A_b",
    "a.b",
    "a-",
    "1a",
    "a b",
    " a",
    "*",
    "*.example.com",
    "example.com/a",
    "kubernetes.io/a",
    "a/b/c",
    "/a",
    "../a",
    "a:b",
    "5",
    "10%",
    "192.0.2.1",
    "192.0.2.01",
    "192.0.2.1/24",
    "2001:DB8::1",
    "None",
    "é",
    "a-name-with-sixty-four-characters-which-is-one-more-than-a-label",
];

const INTEGERS: &[i64] = &[-1, 1, 2, 101, 1001, 65_536, 100_001, 2_147_483_647, 2_147_483_648];

/// Valid values for string fields, by the end of their lower-case name. The first match is used.
const VALID_STRINGS: &[(&str, &str)] = &[
    ("fieldpath", "metadata.name"),
    ("mountpath", "/a"),
    ("devicepath", "/dev/a"),
    ("apiversion", "v1"),
    ("operator", "Exists"),
    ("expression", "true"),
    ("signername", "example.com/a"),
    ("driver", "a.example.com"),
    ("status", "True"),
    ("resource", "limits.cpu"),
    ("cidr", "192.0.2.0/24"),
    ("cidrs", "192.0.2.0/24"),
    ("ranges", "192.0.2.0/24"),
    ("ip", "192.0.2.1"),
    ("ips", "192.0.2.1"),
    ("nameservers", "192.0.2.1"),
    ("finalizers", "example.com/a"),
];

/// Returns a copy of `base` with the field at `path` changed. Round 0 sets the zero value, round 1 a value that is
/// probably valid, and later rounds a boundary or malformed value. Missing parents get their required fields.
pub(crate) fn mutate(base: &Value, path: &FieldPath<'_>, round: u64, rng: &mut SeededRng) -> Value {
    let mut object = base.clone();
    let mut slot = &mut object;
    let mut name = "";
    for (step, schema) in path {
        slot = match *step {
            Step::Field(field) => {
                name = field;
                entry(slot, field)
            }
            Step::Entry => {
                let existing = slot.as_object().and_then(|map| map.keys().next().cloned());
                let key = existing.unwrap_or_else(|| map_key(*schema).to_owned());
                let key = if round > 1 && rng.below(2) == 0 { (*rng.pick(STRINGS)).to_owned() } else { key };
                entry(slot, &key)
            }
            Step::Item => {
                if items(slot).is_empty() {
                    *slot = json!([null]);
                }
                &mut slot[0]
            }
        };
        if slot.is_null() {
            *slot = valid(name, *schema, rng);
        }
    }
    if let Some((_, schema)) = path.last() {
        *slot = match round {
            0 => zero(*schema),
            1 if name == "metadata" && slot.is_object() => slot.take(),
            1 => valid(name, *schema, rng),
            _ => boundary(slot, *schema, rng),
        };
    }
    object
}

fn entry<'a>(slot: &'a mut Value, key: &str) -> &'a mut Value {
    if !slot.is_object() {
        *slot = json!({});
    }
    &mut slot[key]
}

fn map_key(element: Schema<'_>) -> &'static str {
    if type_of(element) == "quantity" { "cpu" } else { "a" }
}

fn type_of(schema: Schema<'_>) -> &str {
    match (schema.type_name, text(&schema.value["format"])) {
        ("Quantity", _) => "quantity",
        (_, format @ ("int-or-string" | "date-time" | "byte")) => format,
        _ if schema.value["x-kubernetes-int-or-string"] == true => "int-or-string",
        _ => text(&schema.value["type"]),
    }
}

fn zero(schema: Schema<'_>) -> Value {
    match type_of(schema) {
        "string" | "byte" => json!(""),
        "integer" | "number" | "int-or-string" | "quantity" => json!(0),
        "boolean" => json!(false),
        "array" => json!([]),
        "date-time" => Value::Null,
        _ => json!({}),
    }
}

fn valid(name: &str, schema: Schema<'_>, rng: &mut SeededRng) -> Value {
    if let choices @ [_, ..] = items(&schema.value["enum"]) {
        return rng.pick(choices).clone();
    }
    match type_of(schema) {
        "string" => {
            let name = name.to_lowercase();
            VALID_STRINGS.iter().find(|(end, _)| name.ends_with(end)).map_or("b", |(_, value)| value).into()
        }
        "byte" => json!("YQ=="),
        "date-time" if schema.type_name == "MicroTime" => json!("2001-02-03T04:05:06.000007Z"),
        "date-time" => json!("2001-02-03T04:05:06Z"),
        "integer" | "number" | "int-or-string" => json!(1),
        "quantity" => json!("1"),
        "boolean" => json!(true),
        _ => {
            let mut fields = Map::new();
            for (step, child) in schema.children() {
                let key = match step {
                    Step::Item => return json!([valid(name, child, rng)]),
                    Step::Entry => map_key(child),
                    // Many names are required by validation but not by the schema.
                    Step::Field(field) if schema.requires(field) || (field == "name" && name != "metadata") => field,
                    Step::Field(_) => continue,
                };
                fields.insert(key.to_owned(), valid(key, child, rng));
            }
            Value::Object(fields)
        }
    }
}

fn boundary(current: &Value, schema: Schema<'_>, rng: &mut SeededRng) -> Value {
    if rng.below(12) == 0 {
        return rng
            .pick(&[json!(null), json!(1.5), json!("a"), json!(true), json!([null]), json!({"a": null})])
            .clone();
    }
    let pick = |rng: &mut SeededRng, choices: &[&str]| Value::from(*rng.pick(choices));
    match (type_of(schema), current) {
        ("string", _) => pick(rng, STRINGS),
        ("integer" | "number", _) => (*rng.pick(INTEGERS)).into(),
        ("int-or-string", _) if rng.below(2) == 0 => (*rng.pick(INTEGERS)).into(),
        ("int-or-string", _) => pick(rng, &["", "http", "5", "0%", "10%", "101%", "A_b"]),
        ("quantity", _) => pick(rng, &["-1", "0.5", "1500u", "1024Mi", "1.5Gi", "1e3", "1000k", "+1", "1K", ""]),
        ("date-time", _) => pick(rng, &["2001-02-03T04:05:06.789+01:00", "0001-01-01T00:00:00Z", "2001-02-03", ""]),
        ("byte", _) => pick(rng, &["YQ", "YQ==\n", "YR==", "-_-_"]),
        (_, Value::Bool(value)) => json!(!value),
        (_, Value::Array(list)) if rng.below(3) > 0 => Value::Array([list.as_slice(); 2].concat()),
        (_, Value::Object(fields)) if rng.below(3) > 0 => {
            let mut fields = fields.clone();
            for (step, child) in schema.children() {
                if let (Step::Field(field), 0) = (step, rng.below(3)) {
                    fields.entry(field).or_insert_with(|| valid(field, child, rng));
                }
            }
            Value::Object(fields)
        }
        (_, Value::Object(fields)) if rng.below(2) == 0 => {
            Value::Object(fields.clone().into_iter().chain([("unknownField".to_owned(), json!("a"))]).collect())
        }
        _ => Value::Null,
    }
}

/// Returns the JSON merge patch that turns `from` into `to`.
pub(crate) fn merge_patch(from: &Value, to: &Value) -> Value {
    let (Value::Object(old), Value::Object(new)) = (from, to) else { return to.clone() };
    let removed = old.keys().filter(|key| !new.contains_key(*key)).map(|key| (key.clone(), Value::Null));
    let changed = new.iter().filter(|(key, value)| old.get(*key) != Some(value));
    Value::Object(changed.map(|(key, value)| (key.clone(), merge_patch(&from[key], value))).chain(removed).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::schema::describe;

    #[test]
    fn fills_in_parents_and_depends_only_on_the_seed() {
        let port = json!({"required": ["protocol"], "properties": {"protocol": {"enum": ["TCP"]}, "port": {"type": "integer"}}});
        let root = json!({"properties": {"ports": {"type": "array", "items": port}}});
        let paths = Schema::new(&root, &Value::Null).paths();
        let path = paths.iter().find(|path| describe(path) == ".ports[].port").unwrap();
        let run = |round, seed| mutate(&json!({"kind": "A"}), path, round, &mut crate::seed::case_rng(seed, "case"));
        assert_eq!(run(0, 1), json!({"kind": "A", "ports": [{"protocol": "TCP", "port": 0}]}));
        assert_eq!(run(1, 1)["ports"][0]["port"], 1);
        assert_eq!(run(2, 1), run(2, 1));
        assert!((2..20).any(|seed| run(2, seed) != run(2, 1)));
    }

    #[test]
    fn merge_patch_has_only_the_changes() {
        let from = json!({"a": {"b": 1, "c": 2}, "d": [1], "e": 1});
        let to = json!({"a": {"b": 1}, "d": [2], "e": 1});
        assert_eq!(merge_patch(&from, &to), json!({"a": {"c": null}, "d": [2]}));
    }
}
