//! Writes single packs and index files, for which rustic has no public functions.
//!
//! See <https://restic.readthedocs.io/en/stable/100_references.html#pack-format>.

use std::io;

use aes256ctr_poly1305aes::Aes256CtrPoly1305Aes;
use aes256ctr_poly1305aes::aead::Aead;
use ring::digest::{SHA256, digest};
use rustic_core::repofile::{BlobType, IndexFile, IndexPack};
use rustic_core::{FileType, Id};
use serde_json::json;

use super::Repository;
use super::blobs::Blob;

impl Repository {
    /// Writes a pack with one uncompressed blob, and returns its entry for the index.
    pub(super) fn write_pack(&self, blob: Blob, content: &[u8]) -> io::Result<IndexPack> {
        let hash = digest(&SHA256, content);
        if hex::encode(hash) != blob.id.to_hex().as_str() {
            return Err(super::backend::damaged(format_args!("blob {} has the wrong content", blob.id)));
        }

        let mut pack = self.encrypt(content)?;
        let length = u32::try_from(pack.len()).map_err(io::Error::other)?;

        let type_byte = match blob.kind {
            BlobType::Data => 0,
            BlobType::Tree => 1,
        };
        let header = self.encrypt(&[&[type_byte][..], &length.to_le_bytes(), hash.as_ref()].concat())?;
        pack.extend(&header);
        pack.extend((header.len() as u32).to_le_bytes());
        let id = self.write_file(FileType::Pack, pack)?;

        // rustic does not export the type of a blob's location.
        let entry = json!({ "id": blob.id, "type": blob.kind, "offset": 0, "length": length });
        Ok(IndexPack { id: id.into(), blobs: vec![serde_json::from_value(entry)?], ..IndexPack::default() })
    }

    /// Writes an index file, unless it is empty.
    pub(super) fn write_index(&self, index: &IndexFile) -> io::Result<()> {
        if index.packs.is_empty() && index.packs_to_delete.is_empty() {
            return Ok(());
        }

        self.write_file(FileType::Index, self.encrypt(&serde_json::to_vec(index)?)?).map(drop)
    }

    fn write_file(&self, kind: FileType, content: Vec<u8>) -> io::Result<Id> {
        let id = self.run(hex::encode(digest(&SHA256, &content)).parse())?;
        self.run(self.backend.write(kind, &id, content.into()))?;
        Ok(id)
    }

    fn encrypt(&self, plain: &[u8]) -> io::Result<Vec<u8>> {
        let master = self.inner.key();
        let key = [&master.encrypt[..], &master.mac.k, &master.mac.r].concat();
        let nonce: [u8; 16] = rand::random();

        let sealed = Aes256CtrPoly1305Aes::new(key[..].into()).encrypt(nonce[..].into(), plain);
        let sealed = sealed.map_err(|error| io::Error::other(format!("cannot encrypt: {error}")))?;
        Ok([&nonce[..], &sealed].concat())
    }
}
