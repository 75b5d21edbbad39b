//! Reads a binary's version, architecture and hash without running it, because it may be built for
//! another architecture.

use std::fmt;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use kontiki_apimachinery::semver::Version;
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

use crate::MAX_BINARY_BYTES;
use crate::error::{Error, cannot};

/// The start of a 64-bit, little-endian ELF file.
pub(crate) const ELF_MAGIC: &[u8] = b"\x7fELF\x02\x01";
const ELF_HEADER_BYTES: usize = 64;
/// In a binary, this marker is followed by the [`Build`] in JSON and a NUL byte.
const MARKER: &[u8] = b"kontiki-build:";
const MAX_MARKER_BYTES: usize = 1024;
const BLOCK_BYTES: u64 = 1 << 20;

/// A SHA-256 hash in lower-case hexadecimal. The text is always validated, because it becomes part
/// of file names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Digest(String);

impl TryFrom<String> for Digest {
    type Error = Error;

    fn try_from(text: String) -> Result<Self, Error> {
        let is_hex = text.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'));
        if is_hex && text.len() == 64 {
            Ok(Self(text))
        } else {
            Err(Error::InvalidDigest(text.chars().take(80).collect()))
        }
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

impl Digest {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub(crate) fn of_file(path: &Path) -> Result<Self, Error> {
        let file = File::open(path).map_err(cannot("read", path))?;
        read_blocks(&file, |_| {}).map_err(cannot("read", path))
    }
}

/// The build information that is embedded in a binary.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Build {
    /// As `kontiki --version` prints it.
    pub version: String,
    /// The newest format of a replica's data that the binary can read.
    pub store_format: u32,
}

impl Build {
    /// Whether going to this build from `version` is a downgrade. Builds of one version are equal.
    pub fn is_older_than(&self, version: &str) -> bool {
        is_older(&self.version, version)
    }

    /// Parses the build information after the first valid marker in these bytes.
    pub fn find(bytes: &[u8]) -> Option<Self> {
        memchr::memmem::find_iter(bytes, MARKER).find_map(|start| {
            let rest = &bytes[start + MARKER.len()..];
            let end = memchr::memchr(0, &rest[..rest.len().min(MAX_MARKER_BYTES)])?;
            serde_json::from_slice(&rest[..end]).ok()
        })
    }
}

pub fn is_older(version: &str, other: &str) -> bool {
    precedence(version) < precedence(other)
}

/// Orders versions such as `1.2.3-rc.1 (commit)` as semantic versions. One that is invalid comes
/// before all others.
fn precedence(version: &str) -> Option<Version> {
    Version::parse_lenient(version.split([' ', '+']).next()?).ok()
}

/// A binary of Kontiki that can be upgraded to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Binary {
    pub digest: Digest,
    pub size_bytes: u64,
    /// As in `std::env::consts::ARCH`.
    pub architecture: String,
    pub build: Build,
}

impl Binary {
    pub fn inspect(path: &Path) -> Result<Self, Error> {
        let file = File::open(path).map_err(cannot("read", path))?;
        let size_bytes = file.metadata().map_err(cannot("read", path))?.len();
        if size_bytes > MAX_BINARY_BYTES {
            return Err(Error::TooLarge);
        }
        let mut header = [0; ELF_HEADER_BYTES];
        if file.read_exact_at(&mut header, 0).is_err() || !header.starts_with(ELF_MAGIC) {
            return Err(Error::UnknownFormat);
        }
        let field = |offset: usize, length: usize| {
            let bytes = header[offset..offset + length].iter().rev();
            bytes.fold(0, |number, byte| number << 8 | u64::from(*byte))
        };
        // Linkers put the table of sections last: e_shoff, e_shentsize and e_shnum.
        if field(40, 8).saturating_add(field(58, 2) * field(60, 2)) > size_bytes {
            return Err(Error::Truncated);
        }
        let architecture = match field(18, 2) {
            62 => "x86_64".to_owned(),
            183 => "aarch64".to_owned(),
            other => format!("ELF machine {other}"),
        };
        let mut build = None;
        let mut window = Vec::new();
        let digest = read_blocks(&file, |block| {
            if build.is_none() {
                // A marker may begin in the previous block.
                window.drain(..window.len().saturating_sub(MARKER.len() + MAX_MARKER_BYTES));
                window.extend_from_slice(block);
                build = Build::find(&window);
            }
        });
        Ok(Self {
            digest: digest.map_err(cannot("read", path))?,
            size_bytes,
            architecture,
            build: build.ok_or(Error::NotKontiki)?,
        })
    }
}

/// Calls `visit` with each block of a file, and returns the file's hash.
fn read_blocks(file: &File, mut visit: impl FnMut(&[u8])) -> io::Result<Digest> {
    let mut hash = Context::new(&SHA256);
    let mut block = Vec::new();
    while file.take(BLOCK_BYTES).read_to_end(&mut block)? > 0 {
        hash.update(&block);
        visit(&block);
        block.clear();
    }
    Ok(Digest(hex::encode(hash.finish())))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// The header of a program for this machine, `padding` zeros, and a marker.
    pub(crate) fn fake(padding: usize) -> Vec<u8> {
        let mut bytes = ELF_MAGIC.to_vec();
        bytes.resize(ELF_HEADER_BYTES + padding, 0);
        bytes[18] = if std::env::consts::ARCH == "aarch64" { 183 } else { 62 };
        bytes.extend(MARKER);
        bytes.extend(b"no build\0");
        bytes.extend(MARKER);
        bytes.extend(b"{\"version\":\"7.0.0\",\"storeFormat\":2,\"later\":1}\0");
        bytes
    }

    /// Like `fake`, of an earlier version.
    pub(crate) fn older_fake() -> Vec<u8> {
        let mut bytes = fake(0);
        let at = memchr::memmem::find(&bytes, b"7.0.0").unwrap();
        bytes[at] = b'6';
        bytes
    }

    pub(crate) fn inspect(bytes: &[u8]) -> Result<Binary, Error> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        Binary::inspect(file.path())
    }

    #[test]
    fn build_is_found_even_across_blocks() {
        for padding in [0, BLOCK_BYTES as usize - ELF_HEADER_BYTES - 30] {
            let bytes = fake(padding);
            let binary = inspect(&bytes).unwrap();
            assert_eq!((&*binary.build.version, binary.build.store_format), ("7.0.0", 2));
            assert_eq!(binary.architecture, std::env::consts::ARCH);
            assert_eq!(binary.digest.0, hex::encode(ring::digest::digest(&SHA256, &bytes)));
        }
    }

    #[test]
    fn other_and_incomplete_files_are_refused() {
        assert!(matches!(inspect(b""), Err(Error::UnknownFormat)));
        assert!(matches!(inspect(&b"#!/bin/sh\n".repeat(9)), Err(Error::UnknownFormat)));
        let mut bytes = fake(0);
        assert!(matches!(inspect(&bytes[..ELF_HEADER_BYTES]), Err(Error::NotKontiki)));
        bytes[40..48].fill(0xff);
        assert!(matches!(inspect(&bytes), Err(Error::Truncated)));
    }

    #[test]
    fn pre_releases_are_ordered_by_their_numbers() {
        let versions = ["1.0.0-rc.1 (b)", "1.0.0-rc.2 (a)", "1.0.0-rc.10", "1.0.0"];
        assert!(versions.map(precedence).is_sorted_by(|a, b| a < b));
    }

    #[test]
    fn digest_cannot_be_a_path() {
        assert!(Digest::try_from("a".repeat(64)).is_ok());
        for text in [String::new(), "A".repeat(64), format!("../{}", "a".repeat(61))] {
            assert!(Digest::try_from(text).is_err());
        }
    }
}
