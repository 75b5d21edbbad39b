//! Finds and reads the archive that contains containerd and runc. It is a tar file, compressed with
//! zstd, whose first entry is the manifest.
//!
//! In a release, the archive is appended to the Kontiki binary. It is followed by an ASCII trailer
//! with the archive's SHA-256 hash, its length as 16 hexadecimal digits, and [`MAGIC`].
//! `scripts/runtime-bundle` writes the archive and the trailer.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::io::{self, Read, Seek as _, SeekFrom};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

use crate::error::{Error, cannot};

/// Names the archive for a binary that has none appended.
pub const ARCHIVE_VARIABLE: &str = "KONTIKI_RUNTIME_BUNDLE";
pub(crate) const MANIFEST: &str = "manifest.json";
pub(crate) const MAGIC: &str = "kontiki-runtime1";
/// The running binary, even if its file has been replaced or deleted.
const RUNNING: &str = "/proc/self/exe";
const HASH_DIGITS: usize = 64;
const LENGTH_DIGITS: usize = 16;
const TRAILER_BYTES: usize = HASH_DIGITS + LENGTH_DIGITS + MAGIC.len();
/// The limit of an archive, packed and unpacked. A release's has less than a tenth of this.
const MAX_BYTES: u64 = 1 << 30;
const MAX_MANIFEST_BYTES: u64 = 1 << 20;
const BLOCK_BYTES: usize = 64 << 10;

/// What an archive contains.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Manifest {
    pub components: Vec<Component>,
    /// The SHA-256 hashes of the programs and libraries, by their paths.
    pub(crate) files: BTreeMap<String, String>,
    /// The library search path in runc, which is overwritten with the real one.
    pub(crate) library_path_placeholder: String,
}

/// A project whose files are in an archive. Its licence texts are in `licenses/NAME`.
#[derive(Debug, Clone, Deserialize, Serialize)]
pub struct Component {
    pub name: String,
    pub version: String,
    pub license: String,
    /// The package that the files were taken from, and its hash.
    pub package: String,
    pub sha256: String,
}

/// The versions, such as `containerd 2.1.9, runc 1.4.1`.
impl fmt::Display for Manifest {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let versions: Vec<String> =
            self.components.iter().map(|it| format!("{} {}", it.name, it.version)).collect();
        out.write_str(&versions.join(", "))
    }
}

/// An archive in a file, or at the end of one.
#[derive(Debug)]
pub struct Archive {
    path: PathBuf,
    offset: u64,
    size_bytes: u64,
    /// `None` without a trailer.
    recorded_sha256: Option<String>,
}

impl Archive {
    /// The archive of the running binary, or else the one that [`ARCHIVE_VARIABLE`] names.
    pub fn find() -> Result<Option<Self>, Error> {
        if let Some(archive) = Self::appended_to(Path::new(RUNNING))? {
            return Ok(Some(archive));
        }
        let path = std::env::var_os(ARCHIVE_VARIABLE).filter(|path| !path.is_empty());
        path.map(|path| Self::in_file(Path::new(&path))).transpose()
    }

    pub(crate) fn in_file(path: &Path) -> Result<Self, Error> {
        let size_bytes = path.metadata().map_err(cannot("read", path))?.len();
        Ok(Self { path: path.to_owned(), offset: 0, size_bytes, recorded_sha256: None })
    }

    pub(crate) fn appended_to(binary: &Path) -> Result<Option<Self>, Error> {
        let file = File::open(binary).map_err(cannot("read", binary))?;
        let length = file.metadata().map_err(cannot("read", binary))?.len();
        let Some(end) = length.checked_sub(TRAILER_BYTES as u64) else {
            return Ok(None);
        };
        let mut trailer = [0; TRAILER_BYTES];
        file.read_exact_at(&mut trailer, end).map_err(cannot("read", binary))?;
        let Some(fields) = trailer.strip_suffix(MAGIC.as_bytes()) else {
            return Ok(None);
        };
        let parse = || {
            let (sha256, digits) = str::from_utf8(fields).ok()?.split_at_checked(HASH_DIGITS)?;
            hex::decode(sha256).ok()?;
            let size_bytes = u64::from_str_radix(digits, 16).ok()?;
            let offset = end.checked_sub(size_bytes)?;
            let recorded_sha256 = Some(sha256.to_owned());
            Some(Self { path: binary.to_owned(), offset, size_bytes, recorded_sha256 })
        };
        let reason = "the trailer is invalid".to_owned();
        parse().map(Some).ok_or(Error::DamagedArchive { path: binary.to_owned(), reason })
    }

    /// Whether the archive is part of the binary, and so available to every process that runs it.
    pub fn is_appended(&self) -> bool {
        self.recorded_sha256.is_some()
    }

    pub fn manifest(&self) -> Result<Manifest, Error> {
        let read = || -> io::Result<Manifest> {
            let mut tar = self.tar()?;
            let entry = tar.entries()?.next().ok_or(io::ErrorKind::UnexpectedEof)??;
            let mut text = Vec::new();
            entry.take(MAX_MANIFEST_BYTES).read_to_end(&mut text)?;
            Ok(serde_json::from_slice(&text)?)
        };
        read().map_err(|error| self.damaged(error))
    }

    /// The hash that names the archive. An appended archive is not read for it.
    pub(crate) fn sha256(&self) -> Result<String, Error> {
        self.recorded_sha256.clone().map_or_else(|| self.compute_sha256(), Ok)
    }

    pub(crate) fn verify(&self) -> Result<(), Error> {
        match &self.recorded_sha256 {
            Some(recorded) if *recorded != self.compute_sha256()? => {
                Err(self.damaged("the checksum is wrong"))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn tar(&self) -> io::Result<tar::Archive<impl Read + use<>>> {
        Ok(tar::Archive::new(zstd::Decoder::new(self.bytes()?)?.take(MAX_BYTES)))
    }

    pub(crate) fn damaged(&self, reason: impl fmt::Display) -> Error {
        Error::DamagedArchive { path: self.path.clone(), reason: reason.to_string() }
    }

    fn compute_sha256(&self) -> Result<String, Error> {
        self.bytes().and_then(sha256).map_err(cannot("read", &self.path))
    }

    fn bytes(&self) -> io::Result<io::Take<File>> {
        let mut file = File::open(&self.path)?;
        file.seek(SeekFrom::Start(self.offset))?;
        Ok(file.take(self.size_bytes.min(MAX_BYTES)))
    }
}

/// The SHA-256 hash in lower-case hexadecimal.
pub(crate) fn sha256(mut content: impl Read) -> io::Result<String> {
    let mut hash = Context::new(&SHA256);
    let mut block = vec![0; BLOCK_BYTES];
    loop {
        match content.read(&mut block)? {
            0 => return Ok(hex::encode(hash.finish())),
            n_bytes => hash.update(&block[..n_bytes]),
        }
    }
}
