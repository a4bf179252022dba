//! Run-time values. They are immutable and share their parts, so cloning one takes constant time.
//!
//! Sharing lets a short expression build a value whose expanded form is huge. Each container therefore records its expanded size
//! ([`Value::weight`]), and operations that traverse a value are charged by that.

use std::cmp::Ordering;
use std::net::IpAddr;
use std::sync::Arc;

use crate::authorizer::{Authorizer, Decision};
use crate::library::{NamedFormat, Quantity, Semver, Timestamp, Url};
use crate::{compare, names};

/// The weight of a value without its content.
const NODE_WEIGHT: u64 = 8;

/// Identifiers that name a type.
pub(crate) const TYPE_NAMES: &[&str] = &[
    "bool",
    "bytes",
    "double",
    "int",
    "list",
    "map",
    "null_type",
    "optional_type",
    "string",
    "type",
    "uint",
    "google.protobuf.Duration",
    "google.protobuf.Timestamp",
    "kubernetes.Quantity",
    "kubernetes.Semver",
    "kubernetes.URL",
    "net.CIDR",
    "net.IP",
];

#[derive(Clone, Debug)]
pub(crate) enum Value {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    String(Arc<str>),
    Bytes(Arc<[u8]>),
    /// In nanoseconds.
    Duration(i64),
    Timestamp(Timestamp),
    Type(&'static str),
    List(Arc<List>),
    Map(Arc<Map>),
    /// A list of at most one item, which records its weight and depth like any other.
    Optional(Arc<List>),
    Quantity(Arc<Quantity>),
    Ip(IpAddr),
    Cidr(IpAddr, u8),
    Semver(Arc<Semver>),
    Url(Arc<Url>),
    Format(&'static NamedFormat),
    Authorizer(Arc<Authorizer>),
    Decision(Arc<Decision>),
    /// A variable that could not be evaluated. Reading it raises the error.
    Error(Arc<str>),
}

#[derive(Debug)]
pub(crate) struct List {
    pub(crate) items: Box<[Value]>,
    /// Set if `x-kubernetes-list-type` is `set` or `map`.
    pub(crate) identity: Option<Arc<Identity>>,
    weight: u64,
    depth: u32,
}

#[derive(Debug)]
pub(crate) struct Map {
    /// Sorted by [`compare::keys`].
    pub(crate) entries: Box<[(Value, Value)]>,
    pub(crate) lookup: Lookup,
    weight: u64,
    depth: u32,
}

/// What identifies an item of a list whose order does not matter.
#[derive(Debug)]
pub(crate) enum Identity {
    /// The whole item: the list is a set.
    Item,
    /// These fields of the item: the list is a map.
    Fields(Vec<String>),
}

/// How a map treats a key that it does not contain.
#[derive(Debug)]
pub(crate) enum Lookup {
    Exact,
    /// The keys are escaped field names, and a reserved word also finds its escaped form.
    Escaped,
    Default(Value),
}

/// The weight and depth of a container of these values.
fn measure<'a>(parts: impl Iterator<Item = &'a Value>) -> (u64, u32) {
    parts.fold((NODE_WEIGHT, 1), |(weight, depth), part| {
        (weight.saturating_add(part.weight()), depth.max(part.depth() + 1))
    })
}

impl List {
    pub(crate) fn new(items: Vec<Value>, identity: Option<Arc<Identity>>) -> Arc<Self> {
        let (weight, depth) = measure(items.iter());
        Arc::new(Self { items: items.into(), identity, weight, depth })
    }
}

impl Map {
    pub(crate) fn new(mut entries: Vec<(Value, Value)>, lookup: Lookup) -> Arc<Self> {
        entries.sort_by(|(left, _), (right, _)| compare::keys(left, right));
        let (weight, depth) = measure(entries.iter().flat_map(|(key, value)| [key, value]));
        Arc::new(Self { entries: entries.into(), lookup, weight, depth })
    }

    pub(crate) fn get(&self, key: &Value) -> Option<&Value> {
        if let Value::String(name) = key {
            return self.field(name);
        }
        self.search(|known| compare::keys(known, key))
    }

    /// Looks up a string key. If it is absent, `self.lookup` decides whether to try its escaped form or return a
    /// default.
    pub(crate) fn field(&self, name: &str) -> Option<&Value> {
        let find = |name: &str| {
            // Strings sort after all other keys.
            self.search(|known| if let Value::String(known) = known { (**known).cmp(name) } else { Ordering::Less })
        };
        find(name).or_else(|| match &self.lookup {
            Lookup::Escaped if names::is_reserved(name) => find(&names::escaped(name)),
            Lookup::Default(value) => Some(value),
            _ => None,
        })
    }

    pub(crate) fn has_key(&self, key: &Value) -> bool {
        self.search(|known| compare::keys(known, key)).is_some()
    }

    fn search(&self, order: impl Fn(&Value) -> Ordering) -> Option<&Value> {
        self.entries.binary_search_by(|(known, _)| order(known)).ok().map(|at| &self.entries[at].1)
    }
}

impl Value {
    pub(crate) fn text(text: &str) -> Self {
        Self::String(text.into())
    }

    pub(crate) fn list(items: Vec<Self>) -> Self {
        Self::List(List::new(items, None))
    }

    pub(crate) fn optional(value: Option<Self>) -> Self {
        Self::Optional(List::new(value.into_iter().collect(), None))
    }

    pub(crate) fn count(count: usize) -> Self {
        Self::Int(i64::try_from(count).unwrap_or(i64::MAX))
    }

    /// Bytes of text that the value holds directly, not in items or entries.
    pub(crate) fn text_len(&self) -> usize {
        match self {
            Self::String(text) => text.len(),
            Self::Bytes(bytes) => bytes.len(),
            Self::Semver(version) => version.prerelease.len(),
            Self::Url(url) => url.text.len(),
            Self::Authorizer(authorizer) => authorizer.text_len(),
            Self::Decision(decision) => decision.reason.len(),
            _ => 0,
        }
    }

    /// About the number of bytes that the value takes with all shared parts expanded.
    pub(crate) fn weight(&self) -> u64 {
        match self {
            Self::List(list) | Self::Optional(list) => list.weight,
            Self::Map(map) => map.weight,
            _ => NODE_WEIGHT + self.text_len() as u64,
        }
    }

    /// Levels of containers.
    pub(crate) fn depth(&self) -> u32 {
        match self {
            Self::List(list) | Self::Optional(list) => list.depth,
            Self::Map(map) => map.depth,
            _ => 0,
        }
    }

    pub(crate) fn type_name(&self) -> &'static str {
        match self {
            Self::Null => "null_type",
            Self::Bool(_) => "bool",
            Self::Int(_) => "int",
            Self::Uint(_) => "uint",
            Self::Double(_) => "double",
            Self::String(_) => "string",
            Self::Bytes(_) => "bytes",
            Self::Duration(_) => "google.protobuf.Duration",
            Self::Timestamp(_) => "google.protobuf.Timestamp",
            Self::Type(_) => "type",
            Self::List(_) => "list",
            Self::Map(_) => "map",
            Self::Optional(_) => "optional_type",
            Self::Quantity(_) => "kubernetes.Quantity",
            Self::Ip(_) => "net.IP",
            Self::Cidr(..) => "net.CIDR",
            Self::Semver(_) => "kubernetes.Semver",
            Self::Url(_) => "kubernetes.URL",
            Self::Format(_) => "kubernetes.NamedFormat",
            Self::Authorizer(_) => "kubernetes.authorization.Authorizer",
            Self::Decision(_) => "kubernetes.authorization.Decision",
            Self::Error(_) => "error",
        }
    }
}
