//! Reads and writes single files of a repository. rustic has no public functions for that, and cannot open a repository
//! whose config file is damaged.
//!
//! See <https://restic.readthedocs.io/en/stable/100_references.html#repository-format>.

use std::io;
use std::sync::Arc;

use aes256ctr_poly1305aes::Aes256CtrPoly1305Aes;
use aes256ctr_poly1305aes::aead::Aead;
use bytes::Bytes;
use rustic_core::repofile::{IndexFile, MasterKey};
use rustic_core::{FileType, Id};

use super::backend::path;
use crate::job::Job;
use crate::key::RepositoryKey;
use crate::store::{Store, file_name};

const NONCE_BYTES: usize = 16;

/// The first byte of a compressed index file. An uncompressed one is plain JSON.
const COMPRESSED: u8 = 2;

/// A repository's store with its key.
pub(super) struct RawFiles {
    store: Arc<dyn Store>,
    cipher: Aes256CtrPoly1305Aes,
    job: Job,
}

impl RawFiles {
    pub(super) fn new(store: Arc<dyn Store>, key: &RepositoryKey, job: &Job) -> io::Result<Self> {
        let master: MasterKey = serde_json::from_str(&key.master)?;
        let key = [&master.encrypt[..], &master.mac.k, &master.mac.r].concat();
        Ok(Self { store, cipher: Aes256CtrPoly1305Aes::new(key[..].into()), job: job.clone() })
    }

    pub(super) fn list(&self, kind: FileType) -> io::Result<Vec<Id>> {
        self.job.check()?;
        let files = self.store.list(kind.dirname())?;
        Ok(files.iter().filter_map(|(path, _)| path.rsplit('/').next()?.parse().ok()).collect())
    }

    /// Reads a file. A missing file is returned as empty, which no intact file is.
    pub(super) fn read(&self, kind: FileType, id: &Id) -> io::Result<Bytes> {
        let content = match self.store.read(&path(kind, id), None) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Bytes::new(),
            content => content?,
        };

        self.job.throttle(content.len())?;
        Ok(content)
    }

    /// Writes a file that is named after its content.
    pub(super) fn write(&self, kind: FileType, content: Vec<u8>) -> io::Result<Id> {
        let id = file_name(&content).parse::<Id>().map_err(io::Error::other)?;
        self.job.throttle(content.len())?;
        self.store.write(&path(kind, &id), content.into())?;
        Ok(id)
    }

    pub(super) fn remove(&self, kind: FileType, id: &Id) -> io::Result<()> {
        self.job.check()?;
        self.store.remove(&path(kind, id))
    }

    /// Returns `None` if the index file is damaged.
    pub(super) fn decode_index(&self, content: &[u8]) -> Option<IndexFile> {
        match self.decrypt(content)?.as_slice() {
            [COMPRESSED, rest @ ..] => serde_json::from_slice(&zstd::decode_all(rest).ok()?).ok(),
            json => serde_json::from_slice(json).ok(),
        }
    }

    /// Writes an index file, unless it is empty.
    pub(super) fn write_index(&self, index: &IndexFile) -> io::Result<()> {
        if index.packs.is_empty() && index.packs_to_delete.is_empty() {
            return Ok(());
        }

        self.write(FileType::Index, self.encrypt(&serde_json::to_vec(index)?)?).map(drop)
    }

    pub(super) fn encrypt(&self, plain: &[u8]) -> io::Result<Vec<u8>> {
        let nonce: [u8; NONCE_BYTES] = rand::random();
        let sealed = self.cipher.encrypt(nonce[..].into(), plain);
        let sealed = sealed.map_err(|error| io::Error::other(format!("cannot encrypt: {error}")))?;
        Ok([&nonce[..], &sealed].concat())
    }

    /// Returns `None` if the content is damaged or has another key.
    pub(super) fn decrypt(&self, content: &[u8]) -> Option<Vec<u8>> {
        let (nonce, sealed) = content.split_at_checked(NONCE_BYTES)?;
        self.cipher.decrypt(nonce.into(), sealed).ok()
    }
}

/// Returns whether an ID is the hash of this content.
pub(super) fn has_id(content: &[u8], id: &Id) -> bool {
    file_name(content) == id.to_hex().as_str()
}
