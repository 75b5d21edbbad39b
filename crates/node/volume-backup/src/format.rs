//! Implements the parts of restic's repository format that `rustic_core` keeps private: encryption,
//! index files and pack headers. A repair needs them to read and write single files.
//!
//! In restic's terms, a blob is either a chunk of a file, or a tree (the listing of a directory). A
//! pack is a file with many blobs, and an index file says which pack holds which blob.

use std::io::Read as _;

use aes256ctr_poly1305aes::Aes256CtrPoly1305Aes;
use aes256ctr_poly1305aes::aead::Aead as _;
use anyhow::{Context as _, Result, anyhow, ensure};
use bytes::{Buf as _, BufMut as _, Bytes};
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom as _, SystemRandom};
use rustic_core::Id;
use rustic_core::repofile::{BlobType, MasterKey};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

const NONCE_BYTES: usize = 16;
/// Encryption adds a nonce and an authentication tag.
const ENCRYPTION_OVERHEAD: u32 = 32;
/// The first byte of a file that contains compressed JSON.
const COMPRESSED_FILE: u8 = 2;
/// The size limit of an index or snapshot file after decompression.
const MAX_JSON_BYTES: u64 = 256 << 20;
/// Flags in the first byte of each entry of a pack's header.
const TREE_BIT: u8 = 1;
const COMPRESSED_BIT: u8 = 2;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct IndexFile {
    pub(crate) packs: Vec<IndexEntry>,
    /// An extension by rustic, which restic ignores.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) packs_to_delete: Vec<IndexEntry>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct IndexEntry {
    pub(crate) id: Id,
    pub(crate) blobs: Vec<Blob>,
    /// When the pack was marked for deletion. Only set in `packs_to_delete`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) time: Option<String>,
}

/// A blob (a chunk of a file, or the listing of a directory) and its position in a pack.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Blob {
    pub(crate) id: Id,
    #[serde(rename = "type")]
    pub(crate) kind: BlobType,
    pub(crate) offset: u32,
    pub(crate) length: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) uncompressed_length: Option<u32>,
}

impl Blob {
    pub(crate) fn plain_length(&self) -> u32 {
        self.uncompressed_length.unwrap_or(self.length.saturating_sub(ENCRYPTION_OVERHEAD))
    }

    /// The blob's encrypted bytes; `None` if the pack is truncated.
    pub(crate) fn slice<'a>(&self, pack: &'a [u8]) -> Option<&'a [u8]> {
        pack.get(self.offset as usize..)?.get(..self.length as usize)
    }
}

/// The size of a pack that holds these blobs.
pub(crate) fn pack_size(blobs: &[Blob]) -> u64 {
    let header_entry = |blob: &Blob| if blob.uncompressed_length.is_some() { 41 } else { 37 };
    let content: u64 = blobs.iter().map(|blob| u64::from(blob.length) + header_entry(blob)).sum();
    content + u64::from(ENCRYPTION_OVERHEAD) + size_of::<u32>() as u64
}

/// The SHA-256 of `content`, which restic uses as the id of each blob and of each file except the
/// config.
pub(crate) fn id_of(content: &[u8]) -> Id {
    Id::new(digest(&SHA256, content).as_ref().try_into().expect("SHA-256 has 32 bytes"))
}

pub(crate) fn random_bytes<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    // ring's error has no details.
    SystemRandom::new().fill(&mut bytes).map_err(|_| anyhow!("cannot get random bytes"))?;
    Ok(bytes)
}

pub(crate) struct Cipher(Aes256CtrPoly1305Aes);

impl Cipher {
    pub(crate) fn new(key: &MasterKey) -> Self {
        let key = [&key.encrypt[..], &key.mac.k, &key.mac.r].concat();
        Self(Aes256CtrPoly1305Aes::new(key.as_slice().into()))
    }

    pub(crate) fn encrypt(&self, plain: &[u8]) -> Result<Vec<u8>> {
        let nonce = random_bytes::<NONCE_BYTES>()?;
        let encrypted = self.0.encrypt(&nonce.into(), plain).context("encryption failed")?;
        Ok([&nonce[..], &encrypted].concat())
    }

    fn decrypt(&self, encrypted: &[u8]) -> Result<Vec<u8>> {
        let (nonce, rest) =
            encrypted.split_at_checked(NONCE_BYTES).context("the encrypted data is truncated")?;
        self.0.decrypt(nonce.into(), rest).context("decryption failed")
    }

    pub(crate) fn encode_file(&self, value: &impl Serialize) -> Result<Bytes> {
        let compressed = zstd::bulk::compress(&serde_json::to_vec(value)?, 0)?;
        Ok(self.encrypt(&[&[COMPRESSED_FILE][..], &compressed].concat())?.into())
    }

    pub(crate) fn decode_file<T: DeserializeOwned>(&self, content: &[u8]) -> Result<T> {
        let plain = self.decrypt(content)?;
        let json = match plain.split_first() {
            Some((&COMPRESSED_FILE, compressed)) => decompress(compressed, MAX_JSON_BYTES)?,
            _ => plain,
        };
        Ok(serde_json::from_slice(&json)?)
    }

    /// The content of a blob; `None` if it is damaged.
    pub(crate) fn decode_blob(&self, pack: &[u8], blob: &Blob) -> Option<Vec<u8>> {
        let mut plain = self.decrypt(blob.slice(pack)?).ok()?;
        if let Some(length) = blob.uncompressed_length {
            plain = decompress(&plain, length.into()).ok()?;
        }
        (id_of(&plain) == blob.id).then_some(plain)
    }

    /// Completes a pack by appending the header that describes its blobs.
    pub(crate) fn append_header(&self, pack: &mut Vec<u8>, blobs: &[Blob]) -> Result<()> {
        let mut header = Vec::new();
        for blob in blobs {
            let kind = if blob.kind == BlobType::Tree { TREE_BIT } else { 0 };
            header.put_u8(kind | blob.uncompressed_length.map_or(0, |_| COMPRESSED_BIT));
            header.put_u32_le(blob.length);
            if let Some(length) = blob.uncompressed_length {
                header.put_u32_le(length);
            }
            header.extend(hex::decode(blob.id.to_hex().as_str())?);
        }
        let header = self.encrypt(&header)?;
        pack.extend(&header);
        pack.put_u32_le(header.len().try_into()?);
        Ok(())
    }

    pub(crate) fn read_header(&self, pack: &[u8]) -> Result<Vec<Blob>> {
        let truncated = "the pack is truncated";
        let (rest, length) = pack.split_last_chunk().context(truncated)?;
        let start = rest.len().checked_sub(u32::from_le_bytes(*length) as usize);
        let mut header = Bytes::from(self.decrypt(&rest[start.context(truncated)?..])?);
        let mut blobs = Vec::new();
        let mut offset = 0_u32;
        while header.has_remaining() {
            let bits = header.try_get_u8()?;
            let length = header.try_get_u32_le()?;
            let kind = if bits & TREE_BIT == 0 { BlobType::Data } else { BlobType::Tree };
            let uncompressed_length =
                (bits & COMPRESSED_BIT != 0).then(|| header.try_get_u32_le()).transpose()?;
            let mut id = [0; 32];
            header.try_copy_to_slice(&mut id)?;
            blobs.push(Blob { id: Id::new(id), kind, offset, length, uncompressed_length });
            offset = offset.saturating_add(length);
        }
        Ok(blobs)
    }
}

fn decompress(compressed: &[u8], max_bytes: u64) -> Result<Vec<u8>> {
    let mut plain = Vec::new();
    zstd::Decoder::with_buffer(compressed)?.take(max_bytes + 1).read_to_end(&mut plain)?;
    ensure!(
        plain.len() as u64 <= max_bytes,
        "the decompressed data has more than {max_bytes} bytes"
    );
    Ok(plain)
}

#[cfg(test)]
mod tests {
    use kontiki_base::fuzz;

    use super::*;

    #[test]
    fn mutated_pack_headers_account_for_all_of_their_bytes() {
        let cipher = Cipher::new(&MasterKey::new());
        let data = [&[0, 40, 0, 0, 0][..], &[1; 32]].concat();
        let tree = [&[TREE_BIT | COMPRESSED_BIT, 50, 0, 0, 0, 90, 0, 0, 0][..], &[2; 32]].concat();
        fuzz::run(&[[data, tree].concat()], fuzz::BYTES, 1000, |header| {
            assert!(cipher.read_header(header).is_err(), "the header is not authenticated");
            let mut pack = cipher.encrypt(header).unwrap();
            pack.put_u32_le(pack.len().try_into().unwrap());
            let Ok(blobs) = cipher.read_header(&pack) else {
                return;
            };
            let content: u64 = blobs.iter().map(|blob| u64::from(blob.length)).sum();
            assert_eq!(pack_size(&blobs), content + pack.len() as u64);
            assert!(blobs.iter().all(|blob| cipher.decode_blob(&pack, blob).is_none()));
        });
    }
}
