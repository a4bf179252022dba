//! The set of served kinds: built-in kinds and those added by CRDs.
//!
//! A [`Catalog`] is an immutable snapshot that a handler keeps for the whole request. [`crate::custom`] compiles CRDs
//! into kinds.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock};

use crate::additions;
use crate::kinds::{GROUPS, KINDS, Kind};

/// Group, version, and resource or kind name.
type LookupKey = (&'static str, &'static str, &'static str);

/// A snapshot of the served API groups and kinds.
#[derive(Debug, Default)]
pub struct Catalog {
    groups: Vec<Group>,
    kinds: Vec<&'static Kind>,
    has_additions: bool,
    by_resource: HashMap<LookupKey, &'static Kind>,
    by_kind: HashMap<LookupKey, &'static Kind>,
}

/// An API group and its served versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// The group name; empty for the core group.
    pub name: &'static str,
    /// The versions in order of preference.
    pub versions: Vec<&'static str>,
}

impl Catalog {
    /// Returns the catalog of built-in kinds.
    #[must_use]
    pub fn built_in() -> Arc<Self> {
        static CATALOG: OnceLock<Arc<Catalog>> = OnceLock::new();
        CATALOG.get_or_init(|| Arc::new(Self::with([]))).clone()
    }

    /// Builds a catalog of the built-in kinds plus `custom`. Custom kinds in built-in groups are ignored.
    #[must_use]
    pub fn with(custom: impl IntoIterator<Item = &'static Kind>) -> Self {
        Self::new(custom, true)
    }

    /// Like [`Self::with`], but the kinds in [`additions`] are included only if `has_additions` is set.
    #[must_use]
    pub fn new(custom: impl IntoIterator<Item = &'static Kind>, has_additions: bool) -> Self {
        let mut catalog = Self { has_additions, ..Self::default() };
        for kind in KINDS.iter().filter(|kind| has_additions || !additions::is_new(kind)) {
            catalog.add(kind);
        }

        let groups = GROUPS.iter().filter(|group| catalog.kinds.iter().any(|kind| kind.group == group.name));
        catalog.groups = groups.map(|group| Group { name: group.name, versions: group.versions.to_vec() }).collect();

        let mut added: BTreeMap<&str, Vec<&'static str>> = BTreeMap::new();
        for kind in custom {
            if GROUPS.iter().any(|group| group.name == kind.group) {
                continue;
            }

            let versions = added.entry(kind.group).or_default();
            if !versions.contains(&kind.version) {
                versions.push(kind.version);
            }
            catalog.add(kind);
        }

        for (name, mut versions) in added {
            versions.sort_by(|a, b| rank(b).cmp(&rank(a)).then(a.cmp(b)));
            catalog.groups.push(Group { name, versions });
        }

        catalog
    }

    fn add(&mut self, kind: &'static Kind) {
        if self.by_resource.insert((kind.group, kind.version, kind.plural), kind).is_none() {
            self.kinds.push(kind);
        }
        self.by_kind.insert((kind.group, kind.version, kind.kind), kind);
    }

    /// Returns whether the catalog has the kinds in [`additions`].
    #[must_use]
    pub fn has_additions(&self) -> bool {
        self.has_additions
    }

    /// Returns the groups in discovery order.
    #[must_use]
    pub fn groups(&self) -> &[Group] {
        &self.groups
    }

    /// Looks up a group by name.
    #[must_use]
    pub fn group(&self, name: &str) -> Option<&Group> {
        self.groups.iter().find(|group| group.name == name)
    }

    /// Returns all served kinds in discovery order.
    pub fn kinds(&self) -> impl Iterator<Item = &'static Kind> + '_ {
        self.kinds.iter().copied()
    }

    /// Returns each persisted kind once, in its storage version.
    pub fn stored(&self) -> impl Iterator<Item = &'static Kind> + '_ {
        let is_storage_version =
            |kind: &&'static Kind| kind.storage.as_ref().is_some_and(|storage| storage.other.is_none());
        // Include kinds whose storage version is not served.
        let hidden =
            self.kinds().filter(move |kind| !is_storage_version(kind) && kind.storage.is_some()).map(Kind::stored);
        let hidden = hidden.filter(|kind| self.by_resource(kind.group, kind.version, kind.plural).is_none());

        let mut seen = Vec::new();
        self.kinds().filter(is_storage_version).chain(hidden.filter(move |kind| {
            let is_first = !seen.iter().any(|earlier| std::ptr::eq(*earlier, *kind));
            seen.push(*kind);
            is_first
        }))
    }

    /// Returns the kind served at `/apis/<group>/<version>/<plural>` (core group: `/api/<version>/<plural>`).
    #[must_use]
    pub fn by_resource(&self, group: &str, version: &str, plural: &str) -> Option<&'static Kind> {
        self.by_resource.get(&(group, version, plural)).copied()
    }

    /// Looks up a kind by an object's `apiVersion` and `kind`.
    #[must_use]
    pub fn by_kind(&self, group: &str, version: &str, kind: &str) -> Option<&'static Kind> {
        self.by_kind.get(&(group, version, kind)).copied()
    }
}

/// Returns a sort key for version priority: `v2`, `v1`, `v1beta2`, `v1beta1`, `v1alpha1`, then all others. See
/// <https://kubernetes.io/docs/tasks/extend-kubernetes/custom-resources/custom-resource-definition-versioning/#version-priority>.
///
/// The key is the stage (3 for stable, 2 for beta, 1 for alpha), the major number and the number after the stage.
pub(crate) fn rank(version: &str) -> (u8, u64, u64) {
    let number = |text: &str| text.parse::<u64>().ok().filter(|_| !text.starts_with('0'));
    let Some(rest) = version.strip_prefix('v') else { return (0, 0, 0) };
    if let Some(major) = number(rest) {
        return (3, major, 0);
    }
    for (word, stage) in [("beta", 2), ("alpha", 1)] {
        if let Some((major, minor)) = rest.split_once(word)
            && let (Some(major), Some(minor)) = (number(major), number(minor))
        {
            return (stage, major, minor);
        }
    }
    (0, 0, 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sorts_versions_by_priority() {
        let mut versions =
            ["foo1", "v1", "v11alpha2", "v10", "v1beta1", "foo10", "v2", "v10beta3", "v12alpha1", "v3beta1"];
        versions.sort_by(|a, b| rank(b).cmp(&rank(a)).then(a.cmp(b)));
        assert_eq!(
            versions,
            ["v10", "v2", "v1", "v10beta3", "v3beta1", "v1beta1", "v12alpha1", "v11alpha2", "foo1", "foo10"]
        );
    }

    #[test]
    fn finds_built_in_by_resource_and_kind() {
        let catalog = Catalog::built_in();
        for kind in KINDS {
            let found = catalog.by_resource(kind.group, kind.version, kind.plural).expect("served");
            assert!(std::ptr::eq(found, *kind));
            assert!(catalog.by_kind(kind.group, kind.version, kind.kind).is_some());
        }
        assert_eq!(catalog.kinds().count(), KINDS.len());
    }
}
