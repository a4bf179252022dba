//! `==` and `+` for lists whose `x-kubernetes-list-type` is `set` or `map`. The left operand decides whether they apply.
//!
//! See <https://kubernetes.io/docs/tasks/extend-kubernetes/custom-resources/custom-resource-definitions/#validation-rules>.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use crate::meter::{Meter, Outcome};
use crate::value::{Identity, List, Value};

/// Compares two values, and charges for it.
pub(crate) type Equality = fn(&Meter<'_>, &Value, &Value) -> Outcome<bool>;

/// Items that can be found by their identity in constant time.
struct Index<'a> {
    meter: &'a Meter<'a>,
    identity: &'a Identity,
    equal: Equality,
    items: Vec<Value>,
    by_hash: BTreeMap<u64, Vec<usize>>,
}

impl<'a> Index<'a> {
    fn new(meter: &'a Meter<'a>, identity: &'a Identity, equal: Equality, items: &[Value]) -> Outcome<Self> {
        let mut index = Self { meter, identity, equal, items: Vec::new(), by_hash: BTreeMap::new() };
        items.iter().try_for_each(|item| index.push(item))?;
        Ok(index)
    }

    fn key<'v>(&self, item: &'v Value) -> Outcome<Vec<&'v Value>> {
        let (Identity::Fields(names), Value::Map(fields)) = (self.identity, item) else { return Ok(vec![item]) };
        let field = |name: &String| self.meter.charge_text(name.len()).map(|()| fields.field(name));
        names.iter().map(|name| Ok(field(name)?.unwrap_or(&Value::Null))).collect()
    }

    /// Equal keys have equal hashes. Keys that are not strings or numbers all have the same one.
    fn hash(&self, key: &[&Value]) -> Outcome<u64> {
        let mut hasher = DefaultHasher::new();
        for part in key {
            self.meter.charge(1 + part.text_len() as u64 / 64)?;
            match part {
                Value::String(text) => text.hash(&mut hasher),
                Value::Int(number) => (*number as f64).to_bits().hash(&mut hasher),
                Value::Uint(number) => (*number as f64).to_bits().hash(&mut hasher),
                // Adding zero makes a negative zero positive.
                Value::Double(number) => (number + 0.0).to_bits().hash(&mut hasher),
                _ => {}
            }
        }

        Ok(hasher.finish())
    }

    fn push(&mut self, item: &Value) -> Outcome<()> {
        self.meter.charge(2)?;
        self.by_hash.entry(self.hash(&self.key(item)?)?).or_default().push(self.items.len());
        self.items.push(item.clone());
        Ok(())
    }

    /// The position of the item that has the same identity.
    fn find(&self, item: &Value) -> Outcome<Option<usize>> {
        let key = self.key(item)?;
        'candidates: for at in self.by_hash.get(&self.hash(&key)?).into_iter().flatten() {
            for (one, other) in self.key(&self.items[*at])?.into_iter().zip(&key) {
                if !(self.equal)(self.meter, one, other)? {
                    continue 'candidates;
                }
            }
            return Ok(Some(*at));
        }

        Ok(None)
    }
}

/// Whether each item of `right` equals the item of `left` that has its identity.
pub(crate) fn contains_all(meter: &Meter<'_>, equal: Equality, left: &List, right: &List) -> Outcome<bool> {
    let Some(identity) = &left.identity else { return Ok(false) };
    let index = Index::new(meter, identity, equal, &left.items)?;
    for item in &right.items {
        match index.find(item)? {
            Some(at) if equal(meter, &index.items[at], item)? => {}
            _ => return Ok(false),
        }
    }

    Ok(true)
}

/// `left + right`. In a set or map, an item of `right` replaces the one that has its identity, and other items are appended.
pub(crate) fn add(meter: &Meter<'_>, equal: Equality, left: &List, right: &List) -> Outcome {
    meter.charge(1 + (left.items.len() + right.items.len()) as u64)?;
    let Some(identity) = &left.identity else { return Ok(Value::list([&*left.items, &*right.items].concat())) };

    let mut index = Index::new(meter, identity, equal, &left.items)?;
    for item in &right.items {
        match index.find(item)? {
            // Upstream looks only among the items of the left map.
            Some(at) if at < left.items.len() || matches!(**identity, Identity::Item) => index.items[at] = item.clone(),
            _ => index.push(item)?,
        }
    }

    Ok(Value::List(List::new(index.items, Some(identity.clone()))))
}
