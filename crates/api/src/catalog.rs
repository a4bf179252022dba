//! The set of served kinds: built-in kinds and those added by CRDs.
//!
//! A [`Catalog`] is an immutable snapshot that a handler keeps for the whole request. [`crate::custom`] compiles CRDs
//! into kinds.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, OnceLock};

use crate::additions;
use crate::kinds::{GROUPS, KINDS, Kind};

/// A snapshot of the served API groups and kinds.
#[derive(Debug, Default)]
pub struct Catalog {
    groups: Vec<Group>,
    kinds: Vec<Kind>,
    has_additions: bool,
    /// The kinds of all groups and versions, by plural.
    by_resource: HashMap<String, Vec<Kind>>,
    /// The same by kind.
    by_kind: HashMap<String, Vec<Kind>>,
}

/// An API group and its served versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// The group name; empty for the core group.
    pub name: String,
    /// The versions in order of preference.
    pub versions: Vec<String>,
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
    pub fn with(custom: impl IntoIterator<Item = Kind>) -> Self {
        Self::new(custom, true)
    }

    /// Like [`Self::with`], but the kinds in [`additions`] are included only if `has_additions` is set.
    #[must_use]
    pub fn new(custom: impl IntoIterator<Item = Kind>, has_additions: bool) -> Self {
        let mut catalog = Self { has_additions, ..Self::default() };
        for &kind in KINDS.iter().filter(|kind| has_additions || !additions::is_new(kind)) {
            catalog.add(kind.clone());
        }

        for group in GROUPS.iter().filter(|group| catalog.kinds.iter().any(|kind| kind.group() == group.name)) {
            let versions = group.versions.iter().map(ToString::to_string).collect();
            catalog.groups.push(Group { name: group.name.to_owned(), versions });
        }

        let mut added: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for kind in custom {
            if GROUPS.iter().any(|group| group.name == kind.group()) {
                continue;
            }

            let versions = added.entry(kind.group().to_owned()).or_default();
            if !versions.iter().any(|version| version == kind.version()) {
                versions.push(kind.version().to_owned());
            }
            catalog.add(kind);
        }

        for (name, mut versions) in added {
            versions.sort_by(|a, b| rank(b).cmp(&rank(a)).then(a.cmp(b)));
            catalog.groups.push(Group { name, versions });
        }

        catalog
    }

    fn add(&mut self, kind: Kind) {
        if self.by_resource(kind.group(), kind.version(), kind.plural()).is_none() {
            self.kinds.push(kind.clone());
        }

        self.by_resource.entry(kind.plural().to_owned()).or_default().push(kind.clone());
        self.by_kind.entry(kind.kind().to_owned()).or_default().push(kind);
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
    pub fn kinds(&self) -> impl Iterator<Item = &Kind> {
        self.kinds.iter()
    }

    /// Returns each persisted kind once, in its storage version.
    pub fn stored(&self) -> impl Iterator<Item = &Kind> {
        // Include kinds whose storage version is not served.
        let hidden = self.kinds().filter(|kind| kind.is_stored() && !kind.is_storage_version()).map(Kind::stored);
        let hidden = hidden.filter(|kind| self.by_resource(kind.group(), kind.version(), kind.plural()).is_none());

        let mut seen = BTreeSet::new();
        let served = self.kinds().filter(|kind| kind.is_storage_version());
        served.chain(hidden.filter(move |kind| seen.insert(kind.storage_prefix())))
    }

    /// Returns the kind served at `/apis/<group>/<version>/<plural>` (core group: `/api/<version>/<plural>`).
    #[must_use]
    pub fn by_resource(&self, group: &str, version: &str, plural: &str) -> Option<&Kind> {
        find(self.by_resource.get(plural)?, group, version)
    }

    /// Looks up a kind by an object's `apiVersion` and `kind`.
    #[must_use]
    pub fn by_kind(&self, group: &str, version: &str, kind: &str) -> Option<&Kind> {
        find(self.by_kind.get(kind)?, group, version)
    }
}

fn find<'a>(kinds: &'a [Kind], group: &str, version: &str) -> Option<&'a Kind> {
    kinds.iter().rfind(|kind| kind.group() == group && kind.version() == version)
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
            let found = catalog.by_resource(kind.group(), kind.version(), kind.plural()).expect("served");
            assert!(found.is(kind));
            assert!(catalog.by_kind(kind.group(), kind.version(), kind.kind()).is_some());
        }
        assert_eq!(catalog.kinds().count(), KINDS.len());
    }
}
