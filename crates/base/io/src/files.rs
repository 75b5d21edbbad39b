//! Reads and writes files: written files are private and replaced atomically, and errors contain
//! the path.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::atomic_file::{self, Durability, Mode};

/// The usual socket of Docker Engine.
pub const DEFAULT_DOCKER_HOST: &str = "unix:///var/run/docker.sock";

/// Reads a text file, without the byte order mark that some editors put at its start.
///
/// A line that ends with CR alone gets an LF instead, because `str::lines` and most parsers only
/// know LF and CRLF. CRLF is kept, so that a file that is written back keeps its line ends.
pub fn read(path: &Path) -> Result<String> {
    let text = read_verbatim(path)?;
    let text = text.strip_prefix('\u{feff}').unwrap_or(&text);
    Ok(Vec::from_iter(text.split("\r\n").map(|part| part.replace('\r', "\n"))).join("\r\n"))
}

/// Reads a text file with its byte order mark and its line ends as they are.
pub fn read_verbatim(path: &Path) -> Result<String> {
    let failed = || format!("cannot read {}", path.display());
    let bytes = fs::read(path).with_context(failed)?;
    String::from_utf8(bytes).ok().context("it is not UTF-8 text").with_context(failed)
}

/// A YAML error with its position, but without the surrounding lines of the file, which may hold
/// secrets.
pub fn yaml_error(error: serde_saphyr::Error) -> anyhow::Error {
    anyhow::anyhow!("{}", error.without_snippet())
}

/// Creates a directory and its parents with mode 0700.
pub fn create_private_dir(path: &Path) -> Result<()> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .with_context(|| format!("cannot create {}", path.display()))
}

/// Writes a file of mode 0600: to a temporary name, synced, then renamed, so that a reader or a
/// crash finds the old or the new content.
pub fn write_private(path: &Path, content: &[u8]) -> Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".new");
    let temporary = PathBuf::from(temporary);
    atomic_file::replace(path, &temporary, Mode::PRIVATE, Durability::SyncFile, |file| {
        file.write_all(content)
    })
    .with_context(|| format!("cannot write {}", path.display()))
}

/// The default directory of a local cluster, `~/.kontiki`.
pub fn default_data_dir() -> PathBuf {
    home().join(".kontiki")
}

/// kubectl's default kubeconfig, `~/.kube/config`.
pub fn default_kubectl_config() -> PathBuf {
    home().join(".kube/config")
}

fn home() -> PathBuf {
    std::env::var_os("HOME").map_or_else(|| PathBuf::from("/root"), PathBuf::from)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_byte_order_mark_is_skipped_and_utf16_is_named() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "\u{feff}a").unwrap();
        assert_eq!(read(file.path()).unwrap(), "a");
        fs::write(&file, b"\xff\xfea\0").unwrap();
        let error = format!("{:#}", read(file.path()).unwrap_err());
        assert!(error.ends_with("not UTF-8 text"), "{error}");
    }

    #[test]
    fn cr_alone_ends_a_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "# a\rb\r\nc\nd\r").unwrap();
        assert_eq!(read(file.path()).unwrap(), "# a\nb\r\nc\nd\n");
    }

    #[test]
    fn yaml_errors_name_the_line_but_do_not_quote_it() {
        let parsed = serde_saphyr::from_str::<serde_json::Value>("a: canary\nb: canary: x\n");
        let error = yaml_error(parsed.unwrap_err()).to_string();
        assert!(error.contains("line 2"), "{error}");
        assert!(!error.contains("canary"), "{error}");
    }

    #[test]
    fn private_files_are_private_and_replaced_whole() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("a/b");
        create_private_dir(&folder).unwrap();
        let file = folder.join("key");
        write_private(&file, b"one").unwrap();
        write_private(&file, b"two").unwrap();
        assert_eq!(read(&file).unwrap(), "two");
        let mode = |path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&file), mode(&folder)), (0o600, 0o700));
    }
}
