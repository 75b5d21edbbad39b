//! The format of objects in the database: `o` + resource + 0 + namespace + 0 + name → the encoded
//! object, which begins with its version, or `S` and the encrypted encoding.

use std::borrow::Cow;
use std::path::Path;

use kontiki_state::{Key, Object};

use crate::{Encryptor, Error, KeyId};

/// First byte of the keys of objects.
const OBJECT: u8 = b'o';
/// The key range of all objects; `END` is exclusive.
pub(super) const START: &[u8] = b"o";
pub(super) const END: &[u8] = b"p";
/// First byte of an encrypted record. Versions of the encoding are always lower.
const ENCRYPTED: u8 = b'S';

/// The database key of an object.
pub(crate) fn key(key: &Key) -> Vec<u8> {
    let parts = [key.resource.as_str(), &key.namespace, &key.name].map(str::as_bytes);
    [&[OBJECT][..], parts[0], &[0], parts[1], &[0], parts[2]].concat()
}

/// An inclusive start key and an exclusive end key.
pub(super) type Range = (Vec<u8>, Vec<u8>);

/// The key range of all objects of a resource.
pub(super) fn range(resource: &str) -> Range {
    let start = [&[OBJECT], resource.as_bytes()].concat();
    ([&start[..], &[0]].concat(), [&start[..], &[1]].concat())
}

pub(crate) fn encode(encryptor: &Encryptor, key: &[u8], object: &Object) -> Vec<u8> {
    from_plain(encryptor, key, object.encode())
}

/// Encrypts an encoded object if its resource is configured for that.
pub(super) fn from_plain(encryptor: &Encryptor, key: &[u8], plain: Vec<u8>) -> Vec<u8> {
    if !should_encrypt(encryptor, key) {
        return plain;
    }
    let mut record = vec![ENCRYPTED];
    encryptor.encrypt(key, &plain, &mut record);
    record
}

/// Returns the encoded object in a record, decrypting it if necessary. `path` is only used in
/// errors.
pub(super) fn plain<'a>(
    encryptor: &Encryptor,
    path: &Path,
    key: &[u8],
    record: &'a [u8],
) -> Result<Cow<'a, [u8]>, Error> {
    match record.split_first() {
        Some((&ENCRYPTED, encrypted)) => {
            let plain = encryptor.decrypt(key, encrypted);
            plain.map(Cow::Owned).map_err(|error| encryptor.to_error(error, path, &name(key)))
        }
        _ => Ok(Cow::Borrowed(record)),
    }
}

pub(crate) fn decode(
    encryptor: &Encryptor,
    path: &Path,
    key_bytes: &[u8],
    record: &[u8],
) -> Result<Object, Error> {
    let plain = plain(encryptor, path, key_bytes, record)?;
    let object = Object::decode(&plain)
        .map_err(|error| Error::undecodable(path, &name(key_bytes))(error))?;
    if *key_bytes != *key(&object.key) {
        let reason = format!("{} is stored under the wrong key", object.key);
        return Err(Error::damaged(path, reason));
    }
    Ok(object)
}

/// The key that a record is encrypted with, if any.
pub(super) fn encryption_key_id(record: &[u8]) -> Option<KeyId> {
    match record.split_first() {
        Some((&ENCRYPTED, encrypted)) => KeyId::from_ciphertext(encrypted),
        _ => None,
    }
}

/// Whether a record is stored as it would be written now: encrypted with the current key, or plain.
pub(super) fn is_up_to_date(encryptor: &Encryptor, key: &[u8], record: &[u8]) -> bool {
    match (should_encrypt(encryptor, key), record.split_first()) {
        (true, Some((&ENCRYPTED, encrypted))) => encryptor.uses_current_key(encrypted),
        (is_sensitive, first) => {
            !is_sensitive && first.is_none_or(|(first, _)| *first != ENCRYPTED)
        }
    }
}

pub(super) fn should_encrypt(encryptor: &Encryptor, key: &[u8]) -> bool {
    encryptor.resources().contains(&resource(key))
}

/// The resource part of a database key.
pub(super) fn resource(key: &[u8]) -> Cow<'_, str> {
    let name = key.get(1..).unwrap_or_default();
    let end = name.iter().position(|byte| *byte == 0);
    String::from_utf8_lossy(&name[..end.unwrap_or(name.len())])
}

/// A record's name for error messages, such as `secrets/default/x`.
fn name(key: &[u8]) -> String {
    let parts: Vec<_> = key
        .get(1..)
        .unwrap_or_default()
        .split(|byte| *byte == 0)
        .filter(|part| !part.is_empty())
        .map(String::from_utf8_lossy)
        .collect();
    parts.join("/")
}
