//! Reads and writes a restic repository's config file and key file.
//!
//! A restore needs neither file, because the master key is derived from the password. So a backup
//! simply replaces them if they are damaged or unreadable.

use anyhow::{Result, ensure};
use bytes::Bytes;
use rustic_core::repofile::{Chunker, ConfigFile, KeyFile, MasterKey};
use rustic_core::{FileType, Id};

use crate::Password;
use crate::files::File;
use crate::format::{Cipher, random_bytes};
use crate::storage::{Content, Storage};

/// The initial chunk size. It is small, because databases overwrite scattered pages of 4 to 16 KiB.
/// With restic's chunks of about 1 MiB, a change of 1% of the pages would store most of the volume
/// again.
const MIN_CHUNK_BYTES: usize = 16 << 10;
const MAX_CHUNK_BYTES: usize = 1 << 20;
/// A volume that would have more chunks than this gets larger chunks. A backup takes a few hundred
/// bytes of memory for each chunk.
const TARGET_CHUNKS: u64 = 1 << 20;
/// The target size of a pack, which is a file with many chunks. Both the node and the replica hold
/// a whole pack in memory.
pub(crate) const PACK_BYTES: u32 = 8 << 20;
/// restic requires an irreducible polynomial, although chunks of a fixed size do not use it.
const CHUNKER_POLYNOMIAL: u64 = 0x3d_a335_8b4d_c173;
/// scrypt's cost `N`. The password has 256 random bits, so stretching it would add no security.
const SCRYPT_COST: u32 = 16;

/// The stored config; `None` if it is missing or damaged. Fails if the password is wrong.
pub(crate) fn read_config(storage: &Storage) -> Result<Option<ConfigFile>> {
    if !storage.list(FileType::Config)?.is_empty()
        && let Content::Intact(content) = storage.read(FileType::Config, Id::default())?
    {
        return storage.cipher.decode_file(&content).map(Some);
    }
    // A config that cannot be decrypted is either damaged or encrypted with another key. To find
    // out which, try to decrypt a snapshot file that matches its checksum. If that fails too, the
    // key is wrong.
    for id in storage.list(FileType::Snapshot)?.into_keys() {
        if let Content::Intact(content) = storage.read(FileType::Snapshot, id)? {
            ensure!(
                storage.cipher.decode_file::<serde_json::Value>(&content).is_ok(),
                "the repository is encrypted with another key, or was moved from another path"
            );
            storage.report(File { kind: FileType::Config, id: Id::default() }, "is missing");
            break;
        }
    }
    Ok(None)
}

/// Writes the config and the key file, unless they are intact.
pub(crate) fn create_or_repair(storage: &Storage, password: &Password) -> Result<ConfigFile> {
    let config = match read_config(storage)? {
        Some(config) => config,
        None => {
            let config = ConfigFile {
                chunker: Some(Chunker::FixedSize),
                chunk_size: Some(MIN_CHUNK_BYTES),
                datapack_size: Some(PACK_BYTES),
                datapack_growfactor: Some(0),
                treepack_growfactor: Some(0),
                ..ConfigFile::new(2, Id::new(random_bytes()?).into(), CHUNKER_POLYNOMIAL)
            };
            save_config(storage, &config)?;
            config
        }
    };
    let mut has_key = false;
    for id in storage.list(FileType::Key)?.into_keys() {
        match storage.read(FileType::Key, id)? {
            // Look for Kontiki's own key file. It has no host name. A key file that a user has
            // added with restic has a host name, and uses another password.
            Content::Intact(json) => {
                let key = serde_json::from_slice::<KeyFile>(&json);
                has_key |= key.is_ok_and(|key| key.hostname.is_none());
            }
            Content::Corrupt(_) => storage.discard(FileType::Key, id),
            Content::Unreadable | Content::Missing => {}
        }
    }
    if !has_key {
        storage.save(FileType::Key, key_file(password)?)?;
    }
    Ok(config)
}

pub(crate) fn save_config(storage: &Storage, config: &ConfigFile) -> Result<()> {
    // Unlike other files, the config is never compressed.
    let content = storage.cipher.encrypt(&serde_json::to_vec(config)?)?;
    storage.save(FileType::Config, content.into()).map(drop)
}

/// Creates the key file, from which restic gets the master key.
fn key_file(password: &Password) -> Result<Bytes> {
    let mut file = KeyFile {
        hostname: None,
        username: None,
        created: None,
        kdf: "scrypt".to_owned(),
        n: SCRYPT_COST,
        r: 8,
        p: 1,
        data: Vec::new(),
        salt: random_bytes::<64>()?.to_vec(),
    };
    let mut key = MasterKey::new();
    (key.encrypt, key.mac.k, key.mac.r) = file.kdf_key(&password.expose())?.to_keys();
    file.data = Cipher::new(&key).encrypt(&serde_json::to_vec(&password.master_key())?)?;
    Ok(serde_json::to_vec(&file)?.into())
}

/// Returns a larger chunk size if a volume has outgrown the current size. The size grows in large
/// steps, because after each step, changed files are stored again in full.
pub(crate) fn larger_chunks(config: &ConfigFile, volume_bytes: u64) -> Option<usize> {
    let mut chunk_bytes = MIN_CHUNK_BYTES;
    while chunk_bytes < MAX_CHUNK_BYTES && volume_bytes > chunk_bytes as u64 * TARGET_CHUNKS {
        chunk_bytes *= 4;
    }
    (chunk_bytes > config.chunk_size()).then_some(chunk_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_grow_with_the_volume_and_never_shrink() {
        let larger = |chunk_kib: usize, volume_gib: u64| {
            let config = ConfigFile { chunk_size: Some(chunk_kib << 10), ..ConfigFile::default() };
            larger_chunks(&config, volume_gib << 30).map(|n_bytes| n_bytes >> 10)
        };
        assert_eq!(larger(16, 16), None);
        assert_eq!(larger(16, 17), Some(64));
        assert_eq!(larger(64, 4000), Some(1024));
        assert_eq!(larger(256, 1), None);
    }
}
