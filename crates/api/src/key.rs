//! Storage keys of API objects. **The format must not change**: it is part of every Raft log and snapshot.
//!
//! A key is `<group or "core">/<plural>/<namespace or "">/<name>`. Names cannot contain `/`, so each resource, and each
//! namespace within it, is a contiguous key range. Cluster-scoped objects have an empty namespace segment.
//!
//! The store's claims, counters and flags use other keys, whose first segment is not a group.

/// The first key segment for the core group. Upstream has no group of this name.
const CORE: &str = "core";

/// Returns the key prefix of a resource's objects, ending in `/`.
#[must_use]
pub fn resource(group: &str, plural: &str) -> String {
    let group = if group.is_empty() { CORE } else { group };
    format!("{group}/{plural}/")
}

/// Returns the key prefix of a resource's objects in one namespace, ending in `/`.
#[must_use]
pub fn namespace(group: &str, plural: &str, namespace: &str) -> String {
    resource(group, plural) + namespace + "/"
}

/// Returns the key of an object. `namespace` is empty for a cluster-scoped object.
#[must_use]
pub fn object(group: &str, plural: &str, namespace: &str, name: &str) -> String {
    self::namespace(group, plural, namespace) + name
}

/// The parts of an [`object`] key. The core group is the empty string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Parts<'a> {
    /// API group.
    pub group: &'a str,
    /// Plural resource name.
    pub plural: &'a str,
    /// Namespace, or empty.
    pub namespace: &'a str,
    /// Name.
    pub name: &'a str,
}

/// Splits a key into its parts. Returns `None` if it is not an object key.
#[must_use]
pub fn parse(key: &str) -> Option<Parts<'_>> {
    let mut segments = key.splitn(4, '/');
    let group = segments.next().filter(|group| !group.is_empty())?;
    let plural = segments.next()?;
    let namespace = segments.next()?;
    let name = segments.next()?;

    let group = if group == CORE { "" } else { group };
    (!plural.is_empty() && !name.is_empty() && !name.contains('/')).then_some(Parts { group, plural, namespace, name })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_round_trips() {
        let cases = [
            ("", "pods", "default", "a", "core/pods/default/a"),
            ("apps", "deployments", "", "b", "apps/deployments//b"),
        ];
        for (group, plural, ns, name, expect) in cases {
            let key = object(group, plural, ns, name);
            assert_eq!(key, expect);
            assert_eq!(parse(&key), Some(Parts { group, plural, namespace: ns, name }));
            assert!(key.starts_with(&namespace(group, plural, ns)) && key.starts_with(&resource(group, plural)));
        }
    }

    #[test]
    fn rejects_non_object_keys() {
        for key in ["", "core", "core/pods", "core/pods/ns", "core/pods/ns/", "/pods/ns/a", "a//b/c", "a/b/c/d/e"] {
            assert_eq!(parse(key), None, "{key}");
        }
    }
}
