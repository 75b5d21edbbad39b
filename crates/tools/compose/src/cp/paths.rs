//! Implements the rules by which `docker cp` decides what is copied, and under which name.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};

#[derive(Debug, PartialEq, Eq)]
pub enum Operand<'a> {
    Local(&'a str),
    /// A service, and an absolute path in its containers.
    Service(&'a str, String),
}

impl<'a> Operand<'a> {
    /// A local path with a colon has to start with `/` or `.`.
    pub fn parse(text: &'a str) -> Result<Self> {
        ensure!(!text.is_empty(), "the source and the destination cannot be empty");
        Ok(match text.split_once(':') {
            // Paths in a container start at its root, not at its working directory.
            Some((service, path)) if !text.starts_with(['/', '.']) => {
                Self::Service(service, format!("/{}", path.trim_start_matches('/')))
            }
            _ => Self::Local(text),
        })
    }
}

/// The type of a file, after links are followed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Directory,
    File,
    Special,
    Missing,
}

/// What exists at a path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    pub path: PathBuf,
    pub kind: Kind,
    /// Present if the path is a symbolic link.
    pub target: Option<PathBuf>,
}

impl Found {
    pub fn local(text: &str) -> Result<Self> {
        let path = std::path::absolute(trim(text))?;
        let kind = match path.metadata() {
            Ok(found) if found.is_dir() => Kind::Directory,
            Ok(found) if found.is_file() => Kind::File,
            Ok(_) => Kind::Special,
            Err(error) if error.kind() == ErrorKind::NotFound => Kind::Missing,
            Err(error) => return Err(error).with_context(|| format!("cannot access {text}")),
        };
        // The target of a dangling link has no canonical path.
        let resolve = |link| path.canonicalize().unwrap_or_else(|_| path.with_file_name(link));
        let target = path.read_link().ok().map(resolve);
        Ok(Self { path, kind, target })
    }

    fn resolved(&self) -> &Path {
        self.target.as_ref().unwrap_or(&self.path)
    }
}

/// Removes a trailing `/` or `/.`.
pub fn trim(mut path: &str) -> &str {
    while let Some(rest) = path.strip_suffix('/').or(path.strip_suffix("/.")) {
        path = rest;
    }
    if path.is_empty() { "/" } else { path }
}

fn requires_directory(path: &str) -> bool {
    trim(path) != path
}

#[derive(Debug)]
pub struct Source {
    pub path: PathBuf,
    is_directory: bool,
    /// The name that the copy gets if the destination is a directory. Empty if only the contents of
    /// a source directory are copied.
    name: PathBuf,
}

impl Source {
    /// `found` is what exists at `text`, the path as the user has typed it.
    pub fn new(text: &str, found: Found, follows_link: bool) -> Result<Self> {
        let is_link = found.target.is_some() && !follows_link && !requires_directory(text);
        let is_directory = !is_link && found.kind == Kind::Directory;
        ensure!(is_link || found.kind != Kind::Missing, "{text} does not exist, or cannot be read");
        ensure!(is_link || found.kind != Kind::Special, "{text} is not a file or a directory");
        ensure!(is_directory || !requires_directory(text), "{text} is not a directory");
        let is_contents = text.trim_end_matches('/').rsplit('/').next() == Some(".");
        let name = if is_contents {
            PathBuf::new()
        } else {
            found.path.file_name().unwrap_or_default().into()
        };
        let path = if is_link { &found.path } else { found.resolved() }.to_owned();
        Ok(Self { path, is_directory, name })
    }

    /// The directory in which `tar` runs, and the name of the file or directory that it packs.
    pub fn split(&self) -> (&Path, &Path) {
        match (self.path.parent(), self.path.file_name()) {
            (Some(parent), Some(name)) if !self.name.as_os_str().is_empty() => {
                (parent, name.as_ref())
            }
            _ => (&self.path, Path::new(".")),
        }
    }
}

/// Returns the directory that receives a copy, and the name of the copy in it. The name is empty if
/// only the contents of a directory are copied.
///
/// `text` is the destination as the user typed it, and `found` is what exists there. Without a
/// `source`, the input is an archive to unpack.
pub fn place(source: Option<&Source>, text: &str, found: &Found) -> Result<(PathBuf, PathBuf)> {
    let path = found.resolved();
    if found.kind == Kind::Directory {
        return Ok((path.to_owned(), source.map(|it| it.name.clone()).unwrap_or_default()));
    }
    let Some(source) = source else { bail!("{text} must be a directory to receive an archive") };
    match (found.kind, source.is_directory) {
        (Kind::Special, _) => bail!("{text} is not a file or a directory"),
        (Kind::File, true) => bail!("cannot copy a directory to the file {text}"),
        (_, false) if requires_directory(text) => bail!("the directory {text} does not exist"),
        _ => {}
    }
    let (parent, name) =
        path.parent().zip(path.file_name()).with_context(|| format!("{text} does not exist"))?;
    Ok((parent.to_owned(), name.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operands_name_services_unless_they_are_plainly_local() {
        assert_eq!(Operand::parse("web:a:b").unwrap(), Operand::Service("web", "/a:b".into()));
        for text in ["-", "a", "./a:b", "/a:b"] {
            assert_eq!(Operand::parse(text).unwrap(), Operand::Local(text));
        }
    }

    #[test]
    fn copies_are_placed_as_by_docker() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        std::fs::create_dir(root.join("dir")).unwrap();
        std::fs::write(root.join("file"), "").unwrap();
        std::os::unix::fs::symlink("dir", root.join("link")).unwrap();
        let placed = |from: &str, to: &str, follows_link: bool| -> Result<String> {
            let [from, to] = [from, to].map(|it| format!("{}/{it}", root.display()));
            let source = Source::new(&from, Found::local(&from)?, follows_link)?;
            let (directory, name) = place(Some(&source), &to, &Found::local(&to)?)?;
            let [read, written] = [source.path, directory.join(name)]
                .map(|it| it.strip_prefix(&root).unwrap().display().to_string());
            Ok(format!("{read} {written}"))
        };
        for (from, to, expected) in [
            ("file", "new", Some("file new")),
            ("file", "new/", None),
            ("file", "dir", Some("file dir/file")),
            ("file", "link", Some("file dir/file")),
            ("file/", "new", None),
            ("dir", "new/", Some("dir new")),
            ("dir", "file", None),
            ("dir/", "dir", Some("dir dir/dir")),
            ("dir/.", "dir", Some("dir dir")),
            ("link", "dir", Some("link dir/link")),
            ("link/", "dir", Some("dir dir/link")),
            ("missing", "dir", None),
        ] {
            assert_eq!(placed(from, to, false).ok().as_deref(), expected, "{from} {to}");
        }
        assert_eq!(placed("link", "dir", true).unwrap(), "dir dir/link");
    }
}
