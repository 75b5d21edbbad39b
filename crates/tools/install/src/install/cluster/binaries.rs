//! Finds the binary for each machine: in the files of a release, or else this program itself.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use anyhow::{Context as _, Result, bail, ensure};
use kontiki_io::files;
use kontiki_upgrade::{Binary, MAX_BINARY_BYTES, archive};

const CHECKSUMS: &str = "SHA256SUMS";

pub struct Source {
    pub binary: Binary,
    pub content: File,
}

impl Source {
    fn open(path: &Path) -> Result<Self> {
        Ok(Self { binary: Binary::inspect(path)?, content: File::open(path)? })
    }
}

pub struct Binaries {
    own: Rc<Source>,
    release: Option<Release>,
    unpacked: Vec<Rc<Source>>,
}

impl Binaries {
    /// `release_dir` is a directory with the files of a release.
    pub fn new(release_dir: Option<&Path>) -> Result<Self> {
        let program = std::env::current_exe().context("cannot find this program's file")?;
        let release = release_dir.map(Release::open).transpose().context("cannot use --release")?;
        Ok(Self { own: Rc::new(Source::open(&program)?), release, unpacked: Vec::new() })
    }

    pub fn version(&self) -> &str {
        &self.own.binary.build.version
    }

    /// `architecture` is the output of `uname -m`.
    pub fn find(&mut self, architecture: &str) -> Result<Rc<Source>> {
        let name_in_release = match architecture {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            _ => bail!("Kontiki runs on x86_64 and aarch64, but this machine is {architecture}."),
        };
        let fits = |source: &&Rc<Source>| source.binary.architecture == architecture;
        if let Some(source) = self.unpacked.iter().find(fits) {
            return Ok(source.clone());
        }
        let path = match &self.release {
            Some(release) => release.verified_archive(name_in_release)?,
            None => None,
        };
        let Some(path) = path else {
            return Some(&self.own).filter(fits).cloned().with_context(|| {
                format!(
                    "this machine is {architecture}, but this program is for {}. Download \
                     {CHECKSUMS} and the archive kontiki-VERSION-linux-{name_in_release}.tar.gz \
                     of this release, and pass their directory as --release.",
                    self.own.binary.architecture
                )
            });
        };
        let source = self.unpack(&path, architecture);
        let source = Rc::new(source.with_context(|| format!("cannot use {}", path.display()))?);
        self.unpacked.push(source.clone());
        Ok(source)
    }

    fn unpack(&self, path: &Path, architecture: &str) -> Result<Source> {
        let file = archive::unpack(path)?.context("it is not an archive")?;
        let source = Source::open(file.path())?;
        let found = &source.binary;
        ensure!(found.architecture == architecture, "its binary is for {}", found.architecture);
        ensure!(
            found.build == self.own.binary.build,
            "it has Kontiki {}, but this program is {}. Run the program of the release that you \
             want to install.",
            found.build.version,
            self.version()
        );
        Ok(source)
    }
}

struct Release {
    dir: PathBuf,
    checksums: String,
}

impl Release {
    fn open(dir: &Path) -> Result<Self> {
        Ok(Self { dir: dir.to_owned(), checksums: files::read(&dir.join(CHECKSUMS))? })
    }

    /// Returns the archive for `amd64` or `arm64`, if the directory has it.
    fn verified_archive(&self, architecture: &str) -> Result<Option<PathBuf>> {
        let suffix = format!("-linux-{architecture}.tar.gz");
        let mut entries = self.checksums.lines().filter_map(|line| {
            let (digest, name) = line.split_once(' ')?;
            let name = name.trim_start_matches([' ', '*']);
            name.ends_with(&suffix).then(|| (digest, self.dir.join(name)))
        });
        let Some((expected, path)) = entries.find(|(_, path)| path.is_file()) else {
            return Ok(None);
        };
        let mut content = Vec::new();
        File::open(&path)
            .and_then(|file| file.take(MAX_BINARY_BYTES).read_to_end(&mut content))
            .with_context(|| format!("cannot read {}", path.display()))?;
        ensure!(
            kontiki_pki::digest_of_der(&content).eq_ignore_ascii_case(expected),
            "{} does not match its checksum in {CHECKSUMS}. Download it again.",
            path.display()
        );
        Ok(Some(path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archive_of_the_architecture_must_match_its_checksum() {
        let dir = tempfile::tempdir().unwrap();
        let digest = kontiki_pki::digest_of_der(b"archive");
        let checksums = format!(
            "{digest}  kontiki-1.0.0-linux-amd64.tar.gz\r\n\
             {digest} *kontiki-1.0.0-linux-arm64.tar.gz\r\n"
        );
        std::fs::write(dir.path().join(CHECKSUMS), checksums).unwrap();
        let path = dir.path().join("kontiki-1.0.0-linux-arm64.tar.gz");
        std::fs::write(&path, "archive").unwrap();
        let release = Release::open(dir.path()).unwrap();
        assert_eq!(release.verified_archive("arm64").unwrap().as_ref(), Some(&path));
        assert_eq!(release.verified_archive("amd64").unwrap(), None);
        std::fs::write(&path, "damaged").unwrap();
        let error = release.verified_archive("arm64").unwrap_err().to_string();
        assert!(error.contains("does not match its checksum"), "{error}");
    }
}
