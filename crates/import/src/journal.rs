//! Records each cutover before it happens, so that any machine can resume it or roll it back.
//!
//! The journal is in the source, because a rollback must work while Mesh is down. The latest run holds it, and the
//! writes of earlier runs fail.
//!
//! **Stored format**, version 1: the Secret `mesh-import` has a [`State`] as JSON. Each [`Part`] of an entry is gzipped
//! JSON, split over the Secrets `mesh-import-ID-PART-INDEX`. A chunk that is not full is the last.

use std::collections::BTreeSet;
use std::io::{self, Read};

use api::meta;
use api_json::{Value, json};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flate2::Compression;
use flate2::read::{GzDecoder, GzEncoder};
use http::{Method, StatusCode};
use import_core::Resource;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, RUN_LABEL, SYSTEM_NAMESPACE, collection, core, path, text};
use crate::error::{Error, unless};

const NAME: &str = "mesh-import";

/// Half of a Secret's limit.
const CHUNK_BYTES: usize = 512 << 10;

/// Keeps a part far below etcd's default quota of 2 GiB.
const CHUNKS_MAX: usize = 512;

/// The largest part before compression.
const PART_BYTES_MAX: u64 = 2 << 30;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Versioned {
    V1(State),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct State {
    /// The cutovers that have begun and are not rolled back, oldest first.
    pub(crate) entries: Vec<Entry>,
    pub(crate) outdated: Vec<OutdatedCopy>,
}

/// One cutover.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Entry {
    pub(crate) id: String,
    pub(crate) target_uid: String,
    pub(crate) target_url: String,
    /// Empty means all.
    pub(crate) namespaces: BTreeSet<String>,
    pub(crate) phase: Phase,
    /// The steps after `next_step` that are done too. Repeating one later could undo a change in Mesh.
    #[serde(default)]
    pub(crate) done_ahead: BTreeSet<usize>,
    /// The objects that the user left out after the stop.
    #[serde(default)]
    pub(crate) skipped: BTreeSet<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(crate) enum Phase {
    /// The source is being stopped and copied. Nothing has started in Mesh.
    Stopping,
    /// The volumes are verified. Pods in Mesh may have written to them, so they are never copied again.
    Starting {
        next_step: usize,
    },
    Moved,
    /// The source may be running again, so the cutover cannot resume.
    RollingBack {
        has_started: bool,
    },
}

/// An object that a rollback left in Mesh. A later import would take it for complete, although the source is newer.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct OutdatedCopy {
    pub(crate) target_uid: String,
    /// The object's namespace, or that of a volume's claim.
    pub(crate) namespace: String,
    pub(crate) resource: Resource,
}

/// The large data of an entry, which is written once.
#[derive(Clone, Copy)]
pub(crate) enum Part {
    /// The plan's steps. They contain copies of Secrets, and are removed when the last one is done.
    Steps,
    /// Everything that a rollback needs.
    Record,
}

impl Part {
    fn prefix(self, id: &str) -> String {
        match self {
            Self::Steps => format!("{NAME}-{id}-steps-"),
            Self::Record => format!("{NAME}-{id}-record-"),
        }
    }
}

impl Phase {
    /// Returns whether pods may have run in Mesh.
    pub(crate) fn has_started(self) -> bool {
        !matches!(self, Self::Stopping | Self::RollingBack { has_started: false })
    }
}

impl Entry {
    /// Describes the import by its flags.
    pub(crate) fn scope(&self) -> String {
        let flags: String = self.namespaces.iter().map(|name| format!(" --namespace {name}")).collect();
        if flags.is_empty() { "of all namespaces".to_owned() } else { format!("with{flags}") }
    }

    pub(crate) fn require_target(&self, target: &Cluster) -> Result<(), Error> {
        if self.target_uid == target.uid { Ok(()) } else { Err(Error::OtherTarget(self.target_url.clone())) }
    }

    pub(crate) fn is_done(&self, step: usize) -> bool {
        matches!(self.phase, Phase::Starting { next_step } if step < next_step) || self.done_ahead.contains(&step)
    }

    pub(crate) fn mark_done(&mut self, step: usize) {
        self.done_ahead.insert(step);

        if let Phase::Starting { next_step } = &mut self.phase {
            while self.done_ahead.remove(next_step) {
                *next_step += 1;
            }
        }
    }

    fn needs(&self, secret: &str) -> bool {
        let belongs_to = |part: Part| secret.starts_with(&part.prefix(&self.id));
        belongs_to(Part::Record) || belongs_to(Part::Steps) && self.phase != Phase::Moved
    }
}

pub(crate) struct Journal<'a> {
    source: &'a Cluster,
    run_id: &'a str,
    /// The Secret's version when it was read, if it existed.
    resource_version: Option<String>,
    pub(crate) state: State,
}

impl<'a> Journal<'a> {
    pub(crate) async fn read(source: &'a Cluster, run_id: &'a str) -> Result<Self, Error> {
        let Some(secret) = source.find(&resource(NAME)).await? else {
            return Ok(Self { source, run_id, resource_version: None, state: State::default() });
        };

        let Versioned::V1(state) = serde_json::from_slice(&content(&secret)?).map_err(|cause| unusable(NAME, cause))?;
        Ok(Self { source, run_id, resource_version: Some(meta::text(&secret, "resourceVersion").to_owned()), state })
    }

    pub(crate) fn unfinished(&self) -> Option<&Entry> {
        self.state.entries.iter().find(|entry| entry.phase != Phase::Moved)
    }

    /// Makes this run the holder, unless another has written since [`Self::read`].
    pub(crate) async fn take_over(&self) -> Result<(), Error> {
        let mut secret = self.state_secret()?;
        let written = match &self.resource_version {
            Some(version) => {
                meta::set_text(&mut secret, "resourceVersion", version);
                self.source.patch(&resource(NAME), &secret).await
            }
            None => self.source.send(Method::POST, &collection(&resource(NAME)), &secret).await,
        };

        // The conflict may be with this run's own first attempt.
        unless(StatusCode::CONFLICT, written)?;
        self.save().await
    }

    /// Writes the state, and thereby confirms that this run is still the holder.
    pub(crate) async fn save(&self) -> Result<(), Error> {
        let holder = format!("/metadata/labels/{}", RUN_LABEL.replace('/', "~1"));
        let secret = self.state_secret()?;
        let patch = json!([
            { "op": "test", "path": holder, "value": self.run_id },
            { "op": "replace", "path": "/data", "value": secret["data"] },
        ]);

        let Err(error) = self.source.patch(&resource(NAME), &patch).await else { return Ok(()) };
        match self.source.without_retries().find(&resource(NAME)).await {
            Ok(Some(secret)) if meta::label(&secret, RUN_LABEL) != Some(self.run_id) => Err(Error::Superseded),
            _ => Err(error),
        }
    }

    pub(crate) async fn set_phase(&mut self, id: &str, phase: Phase) -> Result<(), Error> {
        if let Some(entry) = self.state.entries.iter_mut().find(|entry| entry.id == id) {
            entry.phase = phase;
        }

        self.save().await
    }

    pub(crate) async fn update(&mut self, entry: &Entry) -> Result<(), Error> {
        if let Some(stored) = self.state.entries.iter_mut().find(|stored| stored.id == entry.id) {
            stored.clone_from(entry);
        }

        self.save().await
    }

    /// Stores a part for the entry whose ID is this run's.
    pub(crate) async fn write_part(&self, part: Part, value: &impl Serialize) -> Result<(), Error> {
        let prefix = part.prefix(self.run_id);
        let bytes = compress(value).map_err(|cause| unusable(NAME, cause))?;

        let (full, last) = bytes.split_at(bytes.len() - bytes.len() % CHUNK_BYTES);
        for (index, chunk) in full.chunks(CHUNK_BYTES).chain([last]).enumerate() {
            let name = format!("{prefix}{index}");
            self.source.create(&resource(&name), &self.secret(&name, chunk)).await?;
        }

        Ok(())
    }

    /// Reads a part from its numbered chunks. The first chunk that is not full is the last.
    pub(crate) async fn read_part<T: DeserializeOwned>(&self, id: &str, part: Part) -> Result<T, Error> {
        let prefix = part.prefix(id);
        let mut bytes = Vec::new();
        for index in 0..CHUNKS_MAX {
            let chunk = content(&self.source.get(&path(&resource(&format!("{prefix}{index}")))).await?)?;
            bytes.extend_from_slice(&chunk);
            if chunk.len() < CHUNK_BYTES {
                break;
            }
        }

        decompress(&bytes).map_err(|cause| unusable(&format!("{prefix}0"), cause))
    }

    /// Saves the state, and deletes the parts that no entry needs.
    pub(crate) async fn save_and_prune(&self) -> Result<(), Error> {
        // A later run writes its parts after taking over. If the save succeeds, this list has none of them.
        let secrets = self.source.list(&collection(&resource(NAME)), RUN_LABEL).await?;
        self.save().await?;

        for secret in &secrets {
            let name = meta::name(secret);
            if name != NAME && !self.state.entries.iter().any(|entry| entry.needs(name)) {
                self.source.delete_own("Secret", secret).await?;
            }
        }

        Ok(())
    }

    fn state_secret(&self) -> Result<Value, Error> {
        let bytes = serde_json::to_vec(&Versioned::V1(self.state.clone())).map_err(Error::Json)?;
        Ok(self.secret(NAME, &bytes))
    }

    fn secret(&self, name: &str, content: &[u8]) -> Value {
        json!({
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": { "name": name, "labels": { RUN_LABEL: self.run_id } },
            "data": { "content": STANDARD.encode(content) },
        })
    }
}

fn resource(name: &str) -> Resource {
    core("Secret", SYSTEM_NAMESPACE, name)
}

fn content(secret: &Value) -> Result<Vec<u8>, Error> {
    let bytes = STANDARD.decode(text(&secret["data"]["content"]));
    bytes.map_err(|cause| unusable(meta::name(secret), io::Error::other(cause)))
}

fn unusable(secret: &str, cause: impl Into<io::Error>) -> Error {
    Error::Journal { secret: secret.to_owned(), cause: cause.into() }
}

fn compress(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let json = serde_json::to_vec(value)?;
    let mut bytes = Vec::new();
    GzEncoder::new(json.as_slice(), Compression::fast()).read_to_end(&mut bytes)?;

    if json.len() as u64 >= PART_BYTES_MAX || bytes.len() >= CHUNKS_MAX * CHUNK_BYTES {
        return Err(io::Error::other("the plan is too large: import fewer namespaces at a time"));
    }

    Ok(bytes)
}

fn decompress<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    let mut json = Vec::new();
    GzDecoder::new(bytes).take(PART_BYTES_MAX).read_to_end(&mut json)?;
    Ok(serde_json::from_slice(&json)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_1: &str = r#"{"v1": {
        "entries": [{"id": "ab", "targetUid": "u", "targetUrl": "https://m", "namespaces": ["shop"],
                     "phase": {"starting": {"nextStep": 3}}}],
        "outdated": [{"targetUid": "u", "namespace": "blog", "resource": {"apiVersion": "v1", "plural": "services",
                      "id": {"group": "", "kind": "Service", "namespace": "blog", "name": "web"}}}]}}"#;

    #[test]
    fn reads_version_1_and_rejects_later_ones() {
        let Versioned::V1(state) = serde_json::from_str(VERSION_1).unwrap();
        assert_eq!(state.entries[0].phase, Phase::Starting { next_step: 3 });
        assert_eq!(state.outdated[0].resource, core("Service", "blog", "web"));

        assert!(serde_json::from_str::<Versioned>(&VERSION_1.replacen("v1", "v2", 1)).is_err());
    }

    #[test]
    fn reads_a_record_of_release_0_3() {
        let stored = r#"{"volumes": [], "started": [], "holds": [{"uid": "u", "wave": "independent", "wasReady": true,
            "generation": 1, "managedFields": [], "changes": [{"field": ["replicas"], "original": 2, "held": 0}],
            "resource": {"apiVersion": "apps/v1", "plural": "deployments",
                         "id": {"group": "apps", "kind": "Deployment", "namespace": "blog", "name": "web"}}}]}"#;
        let record: crate::workloads::Record = serde_json::from_str(stored).unwrap();

        assert_eq!(record.holds[0].undo_patch(&json!({ "spec": { "replicas": 0 } }))["spec"]["replicas"], 2);
    }

    #[test]
    fn the_next_step_is_the_first_that_is_not_done() {
        let Versioned::V1(mut state) = serde_json::from_str(VERSION_1).unwrap();
        let entry = &mut state.entries[0];

        entry.mark_done(4);
        assert_eq!([2, 3, 4, 5].map(|step| entry.is_done(step)), [true, false, true, false]);

        entry.mark_done(3);
        assert_eq!(entry.phase, Phase::Starting { next_step: 5 });
    }

    #[test]
    fn a_finished_entry_keeps_only_its_record() {
        let Versioned::V1(mut state) = serde_json::from_str(VERSION_1).unwrap();
        let entry = &mut state.entries[0];
        let secrets = ["mesh-import-ab-record-0", "mesh-import-ab-steps-1", "mesh-import-cd-record-0"];
        assert_eq!(secrets.map(|name| entry.needs(name)), [true, true, false]);

        entry.phase = Phase::Moved;
        assert_eq!(secrets.map(|name| entry.needs(name)), [true, false, false]);
    }

    #[test]
    fn rejects_a_truncated_part() {
        let bytes = compress(&12345).unwrap();
        assert_eq!(decompress::<u32>(&bytes).unwrap(), 12345);
        assert!((0..bytes.len()).all(|length| decompress::<u32>(&bytes[..length]).is_err()));
    }
}
