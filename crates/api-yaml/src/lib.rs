//! Parses YAML 1.1 as Kubernetes does with `sigs.k8s.io/yaml`.
//!
//! Only the first document is read, and the last value of a duplicate key wins. Aliases are expanded, within limits.
//! One rule is more lenient than upstream's: an unquoted `y` or `n` is a string where the schema expects a string.
//!
//! See <https://yaml.org/spec/1.1/> and, for merge keys, <https://yaml.org/type/merge.html>.

pub mod encoding;
mod scalar;
#[cfg(test)]
mod tests;
mod tree;

use api_json::{Map, Value};
use go_compat::strconv::quote;

use self::tree::{Node, Tree};

/// Maximum number of warnings about duplicate keys, as upstream.
const DUPLICATES_MAX: usize = 100;

/// Maximum nesting depth after alias expansion, the same as for JSON.
const DEPTH_MAX: usize = 100;

/// Maximum number of nodes added by aliases. This is far more than a storable object has, yet takes only milliseconds.
const COPIED_NODES_MAX: usize = 100_000;

/// Maximum bytes of text added by aliases, the same as the request body limit.
const COPIED_BYTES_MAX: usize = 3 << 20;

/// The type that is expected at a position of a document.
pub trait Schema: Copy {
    /// Returns whether a string is expected.
    fn is_string(self) -> bool;

    /// Returns the type of a list's items.
    #[must_use]
    fn element(self) -> Self;

    /// Returns the type of a field, or of a map's value.
    #[must_use]
    fn child(self, name: &str) -> Self;
}

/// The schema that expects nothing.
#[derive(Clone, Copy, Debug)]
pub struct Untyped;

impl Schema for Untyped {
    fn is_string(self) -> bool {
        false
    }

    fn element(self) -> Self {
        self
    }

    fn child(self, _: &str) -> Self {
        self
    }
}

/// Converts the first document to JSON. Also returns warnings about duplicate keys, such as
/// `line 3: key "x" already set in map`.
///
/// # Errors
/// Fails on invalid YAML, excessive nesting, an unknown or recursive alias, or excessive alias expansion.
pub fn parse(bytes: &[u8], schema: impl Schema) -> Result<(Value, Vec<String>), String> {
    let text = encoding::decode(bytes).map_err(|error| format!("yaml: {error}"))?;
    let tree = Tree::read(&text).map_err(|error| format!("yaml: {error}"))?;
    if tree.is_empty() {
        return Ok((Value::Null, Vec::new()));
    }

    let mut converter =
        Converter { tree: &tree, duplicates: Vec::new(), following: Vec::new(), depth: 0, nodes: 0, bytes: 0 };
    let value = converter.value(0, schema).map_err(|error| format!("yaml: {error}"))?;
    Ok((value, converter.duplicates))
}

/// The state of converting a tree to JSON.
struct Converter<'t> {
    tree: &'t Tree<'t>,
    duplicates: Vec<String>,
    /// The aliases currently being expanded.
    following: Vec<usize>,
    depth: usize,
    /// Nodes added by aliases.
    nodes: usize,
    /// Bytes added by aliases.
    bytes: usize,
}

impl Converter<'_> {
    /// Converts the node at index `at` to JSON.
    fn value(&mut self, at: usize, expected: impl Schema) -> Result<Value, String> {
        self.depth += 1;
        self.count(at)?;

        let value = match self.tree.node(at) {
            Node::Scalar(scalar) if expected.is_string() && scalar.is_letter() => Value::from(&*scalar.text),
            Node::Scalar(scalar) => scalar.value()?,
            Node::Sequence(items) => {
                let expected = expected.element();
                let items: Result<Vec<_>, _> = items.iter().map(|item| self.value(*item, expected)).collect();
                Value::Array(items?)
            }
            Node::Mapping(_) => {
                let mut map = Map::new();
                self.fill(&mut map, at, expected)?;
                Value::Object(map)
            }
            Node::Alias(to, name) => self.follow(at, name, |converter| converter.value(*to, expected))?,
        };

        self.depth -= 1;
        Ok(value)
    }

    /// Enforces the limits on depth and alias expansion.
    fn count(&mut self, at: usize) -> Result<(), String> {
        if self.depth > DEPTH_MAX {
            return Err("exceeded max depth".to_owned());
        }

        if !self.following.is_empty() {
            self.nodes += 1;
            self.bytes += if let Node::Scalar(scalar) = self.tree.node(at) { scalar.text.len() } else { 0 };
        }

        if self.nodes > COPIED_NODES_MAX || self.bytes > COPIED_BYTES_MAX {
            Err("document contains excessive aliasing".to_owned())
        } else {
            Ok(())
        }
    }

    /// Runs `then` to expand the alias at index `alias`. Fails if that alias is already being expanded.
    fn follow<T>(
        &mut self,
        alias: usize,
        name: &str,
        then: impl FnOnce(&mut Self) -> Result<T, String>,
    ) -> Result<T, String> {
        if self.following.contains(&alias) {
            return Err(format!("anchor '{name}' value contains itself"));
        }

        self.following.push(alias);
        let result = then(self);
        self.following.pop();
        result
    }

    /// Adds a mapping's entries in order. As upstream, a merge after a key overrides that key.
    fn fill(&mut self, map: &mut Map, at: usize, expected: impl Schema) -> Result<(), String> {
        let Node::Mapping(entries) = self.tree.node(at) else { return Err(WANT_MAP.to_owned()) };
        for (key, value) in entries {
            if self.tree.is_merge(*key) {
                self.merge(map, *value, expected)?;
                continue;
            }

            let (name, shown) = self.key(*key)?;
            let converted = self.value(*value, expected.child(&name))?;

            if map.contains_key(&name) && self.duplicates.len() < DUPLICATES_MAX {
                let line = self.tree.line(*value);
                self.duplicates.push(format!("line {line}: key {shown} already set in map"));
            }
            map.insert(name, converted);
        }

        Ok(())
    }

    /// Merges a mapping, an alias of one, or a list of these in which earlier items take precedence.
    fn merge(&mut self, map: &mut Map, at: usize, expected: impl Schema) -> Result<(), String> {
        match self.tree.node(at) {
            Node::Sequence(items) => items.iter().rev().try_for_each(|item| self.merge_one(map, *item, expected)),
            _ => self.merge_one(map, at, expected),
        }
    }

    /// Adds the entries of one mapping that a merge key, `<<`, names directly or by an alias.
    fn merge_one(&mut self, map: &mut Map, at: usize, expected: impl Schema) -> Result<(), String> {
        self.depth += 1;
        self.count(at)?;

        match self.tree.node(at) {
            Node::Alias(to, name) => self.follow(at, name, |converter| converter.fill(map, *to, expected))?,
            _ => self.fill(map, at, expected)?,
        }

        self.depth -= 1;
        Ok(())
    }

    /// Returns a key as a JSON string and as it appears in messages.
    fn key(&mut self, at: usize) -> Result<(String, String), String> {
        match self.value(at, Untyped)? {
            Value::String(text) => {
                let shown = quote(&text);
                Ok((text, shown))
            }
            key @ (Value::Bool(_) | Value::Number(_)) => Ok((key.to_string(), key.to_string())),
            key => Err(format!("invalid map key: {key}")),
        }
    }
}

const WANT_MAP: &str = "map merge requires map or sequence of maps as the value";
