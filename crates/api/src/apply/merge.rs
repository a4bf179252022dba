//! Merges an applied configuration into the live object according to its schema.
//!
//! See <https://kubernetes.io/docs/reference/using-api/server-side-apply/#merge-strategy>.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use api_json::{Map, Value};

use crate::managed::walk::{element, group};
use crate::schema::{Cursor, Structure};

/// Merges two values; the configuration wins. Returns `None` only if both are absent.
pub(super) fn merge(live: Option<&Value>, config: Option<&Value>, node: Cursor<'_>) -> Option<Value> {
    match (node.structure(), live, config) {
        (_, None, other) | (_, other, None) => other.cloned(),
        (Structure::Fields, Some(Value::Object(live)), Some(Value::Object(config))) => {
            Some(Value::Object(merge_maps(live, config, node)))
        }
        (Structure::Set | Structure::Keyed, Some(Value::Array(live)), Some(Value::Array(config))) => {
            Some(Value::Array(merge_lists(live, config, node)))
        }
        // A null says nothing about the items, which may belong to other managers.
        (Structure::Fields, Some(Value::Object(items)), Some(Value::Null)) if !items.is_empty() => live.cloned(),
        (Structure::Set | Structure::Keyed, Some(Value::Array(items)), Some(Value::Null)) if !items.is_empty() => {
            live.cloned()
        }
        (_, _, Some(config)) => Some(config.clone()),
    }
}

fn merge_maps(live: &Map, config: &Map, node: Cursor<'_>) -> Map {
    let names: BTreeSet<&String> = live.keys().chain(config.keys()).collect();
    let merged = names
        .into_iter()
        .filter_map(|name| Some((name.clone(), merge(live.get(name), config.get(name), node.child(name))?)));
    merged.collect()
}

/// Orders items as in the configuration and keeps live-only items in their relative positions. Each iteration consumes
/// one item.
fn merge_lists(live: &[Value], config: &[Value], node: Cursor<'_>) -> Vec<Value> {
    let name = |(index, item): (usize, &Value)| element(item, index, node);
    let live_keys: Vec<String> = live.iter().enumerate().map(name).collect();
    let config_keys: Vec<String> = config.iter().enumerate().map(name).collect();
    let in_live = group(live, node);
    let in_config = group(config, node);

    let mut shared: VecDeque<&String> = config_keys.iter().filter(|key| in_live.contains_key(*key)).collect();
    let mut next_shared = shared.pop_front();
    let mut live_index = 0;
    let mut config_index = 0;
    let mut done = BTreeSet::new();
    let mut merged = Vec::with_capacity(live.len().max(config.len()));

    while live_index < live_keys.len() || config_index < config_keys.len() {
        let live_key = live_keys.get(live_index);
        let config_key = config_keys.get(config_index);

        if let Some(live_key) = live_key {
            // An item that the configuration does not mention stays where it is.
            if Some(live_key) != config_key && !in_config.contains_key(live_key) {
                merged.push(live[live_index].clone());
                live_index += 1;
                continue;
            }
            // A shared item that is out of order is merged when the configuration reaches it.
            if Some(live_key) != config_key
                && (done.contains(live_key)
                    || (config_key.is_some() && next_shared.is_some_and(|next_shared| next_shared != live_key)))
            {
                live_index += 1;
                continue;
            }
        }

        let Some(config_key) = config_key else {
            live_index += 1;
            continue;
        };

        merged.extend(merge(single(&in_live, config_key), Some(&config[config_index]), node.item()));
        done.insert(config_key.clone());
        if next_shared == Some(config_key) {
            next_shared = shared.pop_front();
        }

        live_index += usize::from(live_key == Some(config_key));
        config_index += 1;
    }

    merged
}

fn single<'a>(items: &BTreeMap<String, Vec<&'a Value>>, element: &str) -> Option<&'a Value> {
    items.get(element).and_then(|items| items.first()).copied()
}

/// Finds the first list item in a configuration that has no identity of its own. Returns its path and what is wrong.
pub(super) fn find_ambiguous_item(config: &Value, node: Cursor<'_>) -> Option<(String, &'static str)> {
    match config {
        Value::Object(map) => map.iter().find_map(|(name, value)| {
            find_ambiguous_item(value, node.child(name)).map(|(below, why)| (format!(".{name}{below}"), why))
        }),
        Value::Array(items) => {
            let mut seen = BTreeSet::new();
            let has_keys = matches!(node.structure(), Structure::Set | Structure::Keyed);
            items.iter().enumerate().find_map(|(index, item)| {
                // The name starts with `i:` if the item is identified only by its index.
                let name = element(item, index, node);
                let (below, why) = if item.is_null() && node.structure() == Structure::Keyed {
                    (String::new(), "associative list with keys may not have a null element")
                } else if name.starts_with("i:") && node.has_optional_keys() {
                    (String::new(), "associative list with keys has an element that omits all key fields")
                } else if has_keys && !seen.insert(name.clone()) {
                    (String::new(), "duplicate entries for key")
                } else {
                    find_ambiguous_item(item, node.item())?
                };
                Some((format!("[{}]{below}", name.split_once(':').map_or("", |(_, rest)| rest)), why))
            })
        }
        _ => None,
    }
}
