//! Encodes, decodes and checks packs: encrypted blobs, followed by an encrypted header and its length.
//!
//! See <https://restic.readthedocs.io/en/stable/100_references.html#pack-format>.

use std::io;

use rustic_core::repofile::{BlobType, IndexBlob, IndexPack};
use rustic_core::{FileType, Id};
use serde_json::json;

use super::backend::damaged;
use super::blobs::Blob;
use super::raw::{RawFiles, has_id};

/// The bits of the first byte of a header's entry.
const TREE: u8 = 1;
const COMPRESSED: u8 = 2;

const ID_BYTES: usize = 32;

/// A blob as a pack stores it.
pub(super) struct StoredBlob<'a> {
    entry: IndexBlob,
    encrypted: &'a [u8],
}

impl RawFiles {
    /// Writes a pack with one uncompressed blob, and returns its entry for the index.
    pub(super) fn write_blob(&self, blob: Blob, content: &[u8]) -> io::Result<IndexPack> {
        if !has_id(content, &blob.id) {
            return Err(damaged(format_args!("blob {} has the wrong content", blob.id)));
        }

        let encrypted = self.encrypt(content)?;
        let length = u32::try_from(encrypted.len()).map_err(io::Error::other)?;
        self.write_pack(&[StoredBlob { entry: index_entry(blob, 0, length, None)?, encrypted: &encrypted }])
    }

    /// Writes a pack, and returns its entry for the index.
    pub(super) fn write_pack(&self, blobs: &[StoredBlob<'_>]) -> io::Result<IndexPack> {
        let mut pack = Vec::new();
        let mut header = Vec::new();
        let mut entries = Vec::new();
        for blob in blobs {
            let mut entry = blob.entry;
            entry.location.offset = pack.len() as u32;

            pack.extend_from_slice(blob.encrypted);
            encode_entry(&entry, &mut header)?;
            entries.push(entry);
        }

        let header = self.encrypt(&header)?;
        pack.extend(&header);
        pack.extend((header.len() as u32).to_le_bytes());

        let id = self.write(FileType::Pack, pack)?;
        Ok(IndexPack { id: id.into(), blobs: entries, ..IndexPack::default() })
    }

    /// Returns a pack's entry for the index, or `None` if any part of the pack is damaged.
    pub(super) fn check_pack(&self, id: &Id, pack: &[u8]) -> Option<IndexPack> {
        let blobs = self.decode_header(pack)?;
        let is_intact = has_id(pack, id) && blobs.iter().all(|entry| self.intact_blob(pack, entry).is_some());
        is_intact.then(|| IndexPack { id: (*id).into(), blobs, ..IndexPack::default() })
    }

    /// Returns `None` if the pack's header is damaged.
    pub(super) fn decode_header(&self, pack: &[u8]) -> Option<Vec<IndexBlob>> {
        let (body, length) = pack.split_last_chunk()?;
        let start = body.len().checked_sub(u32::from_le_bytes(*length) as usize)?;
        let header = self.decrypt(&body[start..])?;

        let mut rest = header.as_slice();
        let mut entries = Vec::new();
        let mut offset = 0;
        while !rest.is_empty() {
            let entry = decode_entry(&mut rest, offset)?;
            offset = offset.checked_add(entry.location.length)?;
            entries.push(entry);
        }

        Some(entries)
    }

    /// Returns `None` if the blob is damaged.
    pub(super) fn intact_blob<'a>(&self, pack: &'a [u8], entry: &IndexBlob) -> Option<StoredBlob<'a>> {
        let encrypted = pack.get(entry.location.offset as usize..)?.get(..entry.location.length as usize)?;
        let mut content = self.decrypt(encrypted)?;
        if entry.location.uncompressed_length.is_some() {
            content = zstd::decode_all(content.as_slice()).ok()?;
        }

        // Decryption would also accept another blob of the same length.
        has_id(&content, &entry.id).then_some(StoredBlob { entry: *entry, encrypted })
    }
}

fn encode_entry(entry: &IndexBlob, header: &mut Vec<u8>) -> io::Result<()> {
    let kind = if entry.tpe == BlobType::Tree { TREE } else { 0 };
    let compression = if entry.location.uncompressed_length.is_some() { COMPRESSED } else { 0 };

    header.push(kind | compression);
    header.extend(entry.location.length.to_le_bytes());
    if let Some(length) = entry.location.uncompressed_length {
        header.extend(length.get().to_le_bytes());
    }
    header.extend(hex::decode(entry.id.to_hex().as_str()).map_err(io::Error::other)?);
    Ok(())
}

fn decode_entry(header: &mut &[u8], offset: u32) -> Option<IndexBlob> {
    let [flags] = take::<1>(header)?;
    let length = u32::from_le_bytes(take(header)?);
    let uncompressed_length = if flags & COMPRESSED == 0 { None } else { Some(u32::from_le_bytes(take(header)?)) };
    let id: Id = hex::encode(take::<ID_BYTES>(header)?).parse().ok()?;

    let kind = if flags & TREE == 0 { BlobType::Data } else { BlobType::Tree };
    index_entry(Blob { kind, id: id.into() }, offset, length, uncompressed_length).ok()
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}

/// rustic does not export the type of a blob's location, so the entry is built as JSON.
fn index_entry(blob: Blob, offset: u32, length: u32, uncompressed_length: Option<u32>) -> io::Result<IndexBlob> {
    let entry = json!({
        "id": blob.id,
        "type": blob.kind,
        "offset": offset,
        "length": length,
        "uncompressed_length": uncompressed_length,
    });
    Ok(serde_json::from_value(entry)?)
}
