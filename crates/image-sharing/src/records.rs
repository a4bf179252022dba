//! The records that map the names of pushed images to their manifests. They are in the replicated state, as JSON at
//! `mesh-images/<namespace>/<repository>:<tag>`. **Stable format**: fields are only added.

use std::collections::{BTreeMap, BTreeSet};

use api::kinds::namespace::NAMESPACE;
use apiserver::object;
use container_runtime::pushed::{Blob, PushedName};
use serde::{Deserialize, Serialize};
use store::{Body, Key, Op, Record, Scope, View};

/// The common prefix of the keys.
pub const PREFIX: &str = "mesh-images/";

/// A pushed image.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ImageRecord {
    /// The namespace's UID. A later namespace with the same name does not inherit the image.
    pub(super) namespace_uid: String,
    /// The user who pushed it.
    pub(super) pushed_by: String,
    /// When it was pushed, in Unix seconds.
    pub(super) pushed_at: i64,
    /// The image for each architecture.
    pub(super) platforms: BTreeMap<String, Platform>,
}

/// An image for one architecture.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Platform {
    pub(super) manifest: Blob,
    pub(super) config: Blob,
    pub(super) layers: Vec<Blob>,
}

impl Platform {
    pub(super) fn blobs(&self) -> impl Iterator<Item = &Blob> {
        [&self.manifest, &self.config].into_iter().chain(&self.layers)
    }
}

impl ImageRecord {
    pub(super) fn put(&self, name: &PushedName) -> Op {
        let head = serde_json::to_vec(self).expect("a record always serializes").into();
        let body = Body { head, tail: Default::default() };
        Op::Put { key: key(name), body, labels: Vec::new(), fields: Vec::new(), indexes: Vec::new() }
    }
}

/// Returns the watch scope of the records.
pub fn scope() -> Scope {
    Scope { prefix: PREFIX.into(), index: None }
}

pub(crate) fn key(name: &PushedName) -> Key {
    format!("{PREFIX}{}/{}", name.namespace, name.name()).into()
}

/// Returns a namespace's UID if it exists.
pub(crate) fn namespace_uid(view: &View, namespace: &str) -> Option<String> {
    let record = view.get(&object::key(&NAMESPACE, "", namespace))?;
    Some(api::meta::uid(&object::decode(record)).to_owned())
}

/// Decodes a record. Returns `None` if its namespace has been deleted.
pub(crate) fn decode(view: &View, record: &Record) -> Option<ImageRecord> {
    let image: ImageRecord = serde_json::from_slice(&record.body.head).ok()?;
    let (namespace, _) = record.key.strip_prefix(PREFIX)?.split_once('/')?;
    (namespace_uid(view, namespace)? == image.namespace_uid).then_some(image)
}

/// Returns the images whose `<namespace>/<repository>:<tag>` starts with `start`, with that name.
pub(crate) fn list(view: &View, start: &str) -> Vec<(String, ImageRecord)> {
    let prefix = format!("{PREFIX}{start}");
    let decode_named = |record: &Record| {
        let name = record.key.strip_prefix(PREFIX)?;
        Some((name.to_owned(), decode(view, record)?))
    };

    view.range(&prefix, None).filter_map(|record| decode_named(record)).collect()
}

/// Returns the distinct blobs of some images.
pub(crate) fn blobs<'a>(platforms: impl Iterator<Item = &'a Platform>) -> Vec<Blob> {
    let distinct: BTreeSet<_> = platforms.flat_map(Platform::blobs).collect();
    distinct.into_iter().cloned().collect()
}

/// Returns the distinct blobs of all images.
pub(crate) fn all_blobs(view: &View) -> Vec<Blob> {
    blobs(list(view, "").iter().flat_map(|(_, image)| image.platforms.values()))
}

/// Looks up a reference by its digest if it has one, and otherwise by its tag.
pub(crate) fn resolve(view: &View, reference: &str) -> Option<BTreeMap<String, Platform>> {
    let (name, digest) = PushedName::parse(reference)?;
    let Some(digest) = digest else {
        let record = view.get(&key(&name))?;
        return Some(decode(view, record)?.platforms);
    };

    let tags = list(view, &format!("{}/{}:", name.namespace, name.repository));
    let mut platforms = tags.into_iter().flat_map(|(_, image)| image.platforms);
    let (architecture, platform) = platforms.find(|(_, platform)| platform.manifest.digest.as_str() == digest)?;
    Some(BTreeMap::from([(architecture, platform)]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_a_stored_record_and_ignores_new_fields() {
        let blob = format!(r#"{{"digest":"sha256:{}","size":1}}"#, "0".repeat(64));
        let platforms = format!(r#"{{"amd64":{{"manifest":{blob},"config":{blob},"layers":[{blob}]}}}}"#);
        let text = format!(r#"{{"namespaceUid":"u","pushedBy":"jane","pushedAt":1,"platforms":{platforms}}}"#);
        let record: ImageRecord = serde_json::from_str(&text.replacen('{', r#"{"more":1,"#, 1)).unwrap();
        let Op::Put { key, body, .. } = record.put(&PushedName::new("dev", "team/app:1").unwrap()) else { panic!() };
        assert_eq!((&*key, &body.head[..]), ("mesh-images/dev/team/app:1", text.as_bytes()));
    }
}
