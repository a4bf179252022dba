//! Managed fields: tracks which manager owns each field. Every write records them, starting with create.
//!
//! [`update`] handles all writes except apply, which is in [`crate::apply`]. Field sets are not converted between API
//! versions. See <https://kubernetes.io/docs/reference/using-api/server-side-apply/#managed-fields>.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::LazyLock;

use api_json::{Map, Value, json};

use crate::kinds::writable::Writable;
use crate::meta;
use crate::schema::Cursor;

mod set;
pub(crate) mod walk;

pub use set::Set;
pub use walk::{Changes, compare, fields_of};

/// Maximum number of Update entries per object, as upstream. Older entries are merged.
pub const UPDATE_MANAGERS_MAX: usize = 10;

/// The manager name of the merged older entries.
const ANCIENT: &str = "ancient-changes";

/// The manager name of the fields that were set while the object had no entries.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";

/// Maximum length of a manager name derived from a User-Agent, in bytes.
const MANAGER_MAX: usize = 128;

/// Top-level fields that no manager owns.
const UNOWNED: &[&str] = &["apiVersion", "kind"];

/// Fields of `metadata` that no manager owns.
const UNOWNED_METADATA: &[&str] = &[
    "name",
    "namespace",
    "creationTimestamp",
    "selfLink",
    "uid",
    "clusterName",
    "generation",
    "managedFields",
    "resourceVersion",
];

/// The kind of write through which a manager acquired its fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// Server-side apply.
    Apply,
    /// Any other write.
    Update,
}

/// One entry of `metadata.managedFields`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The manager's name.
    pub manager: String,
    /// The kind of write.
    pub operation: Operation,
    /// The API version that the field paths refer to.
    pub api_version: String,
    /// When the set last changed.
    pub time: String,
    /// The subresource written to; empty for the main resource.
    pub subresource: String,
    /// The owned fields.
    pub fields: Set,
}

/// The field manager and context of a write.
#[derive(Clone, Copy, Debug)]
pub struct Writer<'a> {
    /// Manager name: `fieldManager`, or [`manager_of_user_agent`].
    pub manager: &'a str,
    /// `apiVersion` of the object written.
    pub api_version: &'a str,
    /// Subresource written to, or empty.
    pub subresource: &'a str,
    /// Time of the write, as [`meta::time`] prints it.
    pub time: &'a str,
    /// The fields that this write can change, and therefore own.
    pub scope: Scope<'a>,
}

/// The fields that a write can change.
#[derive(Clone, Copy, Debug)]
pub enum Scope<'a> {
    /// All except these top-level fields, for a write to the main resource.
    Except(&'static [&'static str]),
    /// Only these, for a write to a subresource.
    Only(Writable<'a>),
}

/// Derives the default manager name from a User-Agent: the part before the first `/`.
#[must_use]
pub fn manager_of_user_agent(user_agent: &str) -> String {
    let name = user_agent.split('/').next().unwrap_or_default();

    let mut manager = String::new();
    for c in name.chars().filter(|c| crate::gotext::is_print(*c)) {
        if manager.len() + c.len_utf8() > MANAGER_MAX {
            break;
        }
        manager.push(c);
    }

    if manager.is_empty() { "unknown".to_owned() } else { manager }
}

/// Parses `metadata.managedFields`. Returns `None` if an entry is malformed.
#[must_use]
pub fn decode(object: &Value) -> Option<Vec<Entry>> {
    meta::managed_fields(object).iter().map(decode_entry).collect()
}

/// Parses one entry of `managedFields`. Returns `None` if its operation or its field set is invalid.
fn decode_entry(entry: &Value) -> Option<Entry> {
    let text = |field: &str| entry.get(field).and_then(Value::as_str).unwrap_or_default().to_owned();
    let operation = match text("operation").as_str() {
        "Apply" => Operation::Apply,
        "Update" => Operation::Update,
        _ => return None,
    };
    let fields = match entry.get("fieldsV1") {
        None | Some(Value::Null) => Set::new(),
        Some(fields) => Set::from_json(fields)?,
    };

    let manager = text("manager");
    let api_version = text("apiVersion");
    Some(Entry { manager, operation, api_version, time: text("time"), subresource: text("subresource"), fields })
}

/// Encodes entries as `metadata.managedFields`, in upstream's order. Returns `None` if there are none.
#[must_use]
pub fn encode(mut entries: Vec<Entry>) -> Option<Value> {
    entries.sort_by(order);
    let encoded: Vec<Value> = entries.iter().map(encode_entry).collect();
    (!encoded.is_empty()).then_some(Value::Array(encoded))
}

fn order(a: &Entry, b: &Entry) -> Ordering {
    fn texts(entry: &Entry) -> [&str; 4] {
        [&entry.time, &entry.manager, &entry.api_version, &entry.subresource]
    }
    a.operation.cmp(&b.operation).then_with(|| texts(a).cmp(&texts(b)))
}

fn encode_entry(entry: &Entry) -> Value {
    let operation = match entry.operation {
        Operation::Apply => "Apply",
        Operation::Update => "Update",
    };

    let mut map = Map::new();
    map.insert("fieldsType", json!("FieldsV1"));
    map.insert("fieldsV1", entry.fields.to_json());
    map.insert("operation", json!(operation));

    let texts = [
        ("manager", &entry.manager),
        ("apiVersion", &entry.api_version),
        ("time", &entry.time),
        ("subresource", &entry.subresource),
    ];
    for (name, text) in texts.into_iter().filter(|(_, text)| !text.is_empty()) {
        map.insert(name, json!(text));
    }

    Value::Object(map)
}

impl Entry {
    /// Returns whether a write with this writer and operation belongs to this entry.
    #[must_use]
    pub fn is_of(&self, writer: &Writer<'_>, operation: Operation) -> bool {
        let same_writer = self.manager == writer.manager && self.subresource == writer.subresource;
        // A manager has one Apply entry, but an Update entry for each API version.
        let same_version = operation == Operation::Apply || self.api_version == writer.api_version;
        same_writer && self.operation == operation && same_version
    }
}

/// Updates `metadata.managedFields` of an object for a create, update or patch. `live` is the stored object, or `None`
/// on create. A write that changes nothing leaves all entries and their times unchanged.
///
/// An existing object without entries gets none until it is applied, so a client can clear them permanently.
pub fn update(live: Option<&Value>, new: &mut Value, node: Cursor<'_>, writer: &Writer<'_>) {
    let mut entries = match live {
        // Permission to write a subresource does not extend to the entries of other managers.
        Some(live) if !writer.subresource.is_empty() => decode(live).unwrap_or_default(),
        _ => base_entries(live, new),
    };
    meta::set(new, "managedFields", None);

    if live.is_some() && entries.is_empty() {
        return;
    }

    // It does not matter that `live` still contains `managedFields`, because no manager owns that field.
    let nothing = Value::Object(Map::new());
    let changes = walk::compare(Some(live.unwrap_or(&nothing)), Some(new), node).within(writer.scope);
    let touched = changes.added.union(&changes.modified);

    let (mut own_entries, others): (Vec<Entry>, Vec<Entry>) =
        entries.drain(..).partition(|entry| entry.is_of(writer, Operation::Update));
    let mut retained: Vec<Entry> = others.into_iter().map(|entry| disown(entry, &touched, &changes.removed)).collect();
    retained.extend(updated_entry(own_entries.pop(), &touched, &changes.removed, writer));
    retained.retain(|entry| !entry.fields.is_empty());

    meta::set(new, "managedFields", encode(cap(retained)));
}

/// Returns the entries of an object that is about to be applied. If it has none, one entry owns all its fields, so that
/// the first apply cannot overwrite them unnoticed.
pub(crate) fn entries_before_apply(live: &Value, node: Cursor<'_>, writer: &Writer<'_>) -> Vec<Entry> {
    let entries = decode(live).unwrap_or_default();
    if !entries.is_empty() {
        return entries;
    }

    let mut tracked = without_entries(live);
    update(None, &mut tracked, node, &Writer { manager: BEFORE_FIRST_APPLY, ..*writer });
    decode(&tracked).unwrap_or_default()
}

/// Returns the entries to start from: those sent by the client if they are valid, otherwise the stored ones.
fn base_entries(live: Option<&Value>, new: &Value) -> Vec<Entry> {
    let sent = meta::managed_fields(new);
    // `managedFields: [{}]` clears the entries. An empty list does not, because clients that do not know the field send
    // one.
    if matches!(sent, [one] if one.as_object().is_some_and(Map::is_empty)) {
        return Vec::new();
    }

    let decoded = decode(new).filter(|entries| !entries.is_empty());
    decoded.or_else(|| decode(live?)).unwrap_or_default()
}

pub(crate) fn without_entries(object: &Value) -> Value {
    let mut object = object.clone();
    if meta::get(&object).is_some() {
        meta::set(&mut object, "managedFields", None);
    }
    object
}

fn disown(mut entry: Entry, touched: &Set, removed: &Set) -> Entry {
    entry.fields = entry.fields.difference(touched).difference(removed);
    entry
}

/// Returns the writer's entry after an update: it gains the `touched` fields and loses the `removed` ones. `None` if
/// the writer had no entry and gains nothing.
fn updated_entry(own_entry: Option<Entry>, touched: &Set, removed: &Set, writer: &Writer<'_>) -> Option<Entry> {
    let before = own_entry.as_ref().map(|entry| entry.fields.clone()).unwrap_or_default();
    let fields = owned(&before.difference(removed).union(touched).within(writer.scope));

    // Returning the entry as it is keeps its time, so that a write without effect changes nothing.
    if fields == before {
        return own_entry;
    }

    Some(Entry {
        manager: writer.manager.to_owned(),
        operation: Operation::Update,
        api_version: writer.api_version.to_owned(),
        time: writer.time.to_owned(),
        subresource: writer.subresource.to_owned(),
        fields,
    })
}

/// Removes the fields that no manager may own.
pub(crate) fn owned(fields: &Set) -> Set {
    static UNOWNED_SET: LazyLock<Set> = LazyLock::new(|| {
        let mut unowned = Set::new();
        unowned.insert(&["f:metadata"]);
        UNOWNED.iter().for_each(|name| unowned.insert(&[format!("f:{name}")]));
        UNOWNED_METADATA.iter().for_each(|name| unowned.insert(&["f:metadata".to_owned(), format!("f:{name}")]));
        unowned
    });
    fields.difference(&UNOWNED_SET)
}

/// Merges the oldest Update entries, by version, until at most [`UPDATE_MANAGERS_MAX`] remain.
pub(crate) fn cap(entries: Vec<Entry>) -> Vec<Entry> {
    let (mut updates, mut retained): (Vec<Entry>, Vec<Entry>) =
        entries.into_iter().partition(|entry| entry.operation == Operation::Update);
    updates.sort_by(|a, b| (&a.time, &a.manager).cmp(&(&b.time, &b.manager)));

    let mut surplus = updates.len().saturating_sub(UPDATE_MANAGERS_MAX);
    let mut buckets: BTreeMap<String, Entry> = BTreeMap::new();
    for entry in updates {
        match buckets.get_mut(&entry.api_version) {
            Some(bucket) if surplus > 0 => {
                bucket.fields.extend(&entry.fields);
                ANCIENT.clone_into(&mut bucket.manager);
                bucket.subresource.clear();
                bucket.time = entry.time;
                surplus -= 1;
            }
            None if surplus > 0 => _ = buckets.insert(entry.api_version.clone(), entry),
            _ => retained.push(entry),
        }
    }

    retained.extend(buckets.into_values());
    retained
}

#[cfg(test)]
mod tests;
