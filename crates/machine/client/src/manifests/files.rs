//! The flags `-f`, `-R` and `-k`, and the files that they name.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use kontiki_yaml::Limits;

use super::{Manifests, kustomize};

/// Far above the largest bundles of operators, which have some megabytes.
const MAX_FILE_BYTES: usize = 128 << 20;

// Where a command finds its manifests. With a doc comment, clap would use it as the help of the
// command.
#[derive(Debug, Default, clap::Args)]
pub struct ManifestArgs {
    /// Manifest files, directories, or - for standard input
    #[arg(short, long, required_unless_present = "kustomize", value_name = "FILE")]
    filename: Vec<PathBuf>,
    /// Also read the subdirectories of directories
    #[arg(short = 'R', long)]
    recursive: bool,
    /// Build the kustomization in this directory, with kubectl or kustomize
    #[arg(short, long, value_name = "DIR", conflicts_with_all = ["filename", "recursive"])]
    kustomize: Option<PathBuf>,
}

impl ManifestArgs {
    /// Reads all objects. There is at least one.
    pub fn read(&self) -> Result<Manifests> {
        let mut manifests = Manifests::default();
        if let Some(dir) = &self.kustomize {
            let text = kustomize::build(dir, &mut manifests.warnings)?;
            manifests.parse(&text, "the output of kustomize", Limits::FILE)?;
        }
        for path in &self.filename {
            if path == Path::new("-") {
                manifests.read_from(Ok(io::stdin()), "standard input")?;
            } else if path.is_dir() {
                for file in walk(path, self.recursive)? {
                    manifests.read_file(&file)?;
                }
            } else if path.starts_with("http:") || path.starts_with("https:") {
                bail!(
                    "-f takes no URL. Download the file with `curl -fsSL URL`, and pipe the \
                     output to `-f -`."
                );
            } else {
                manifests.read_file(path)?;
            }
        }
        if manifests.objects.is_empty() {
            if !self.recursive && self.filename.iter().any(|it| it.is_dir()) {
                bail!(
                    "no objects found in files that end in .yaml, .yml or .json. Add -R to read \
                     subdirectories too."
                );
            }
            bail!("no objects found. Specify a manifest with -f.");
        }
        Ok(manifests)
    }

    /// The flags, for the command line of another command.
    pub fn to_args(&self) -> Vec<String> {
        let files = self.filename.iter().map(|it| ("-f", it));
        let paths = files.chain(self.kustomize.iter().map(|it| ("-k", it)));
        let words = paths.flat_map(|(flag, path)| [flag.to_owned(), path.display().to_string()]);
        words.chain(self.recursive.then(|| "-R".to_owned())).collect()
    }
}

impl Manifests {
    /// Adds the objects of a file.
    pub fn read_file(&mut self, path: &Path) -> Result<()> {
        self.read_from(File::open(path), &path.display().to_string())
    }

    fn read_from(&mut self, source: io::Result<impl Read>, name: &str) -> Result<()> {
        let mut bytes = Vec::new();
        let n_bytes =
            source.and_then(|it| it.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut bytes));
        if n_bytes.with_context(|| format!("cannot read {name}"))? > MAX_FILE_BYTES {
            bail!(
                "{name} is larger than {} MiB. Split it into smaller files.",
                MAX_FILE_BYTES >> 20
            );
        }
        self.parse(&bytes, name, Limits::FILE)
    }
}

/// The manifest files of a directory, sorted by name.
pub fn list_folder(path: &Path) -> Result<Vec<PathBuf>> {
    walk(path, false)
}

/// Like kubectl, this does not follow symbolic links to directories, so it cannot loop.
fn walk(root: &Path, is_recursive: bool) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    let mut folders = vec![root.to_owned()];
    while let Some(folder) = folders.pop() {
        let failed = || format!("cannot read {}", folder.display());
        for entry in fs::read_dir(&folder).with_context(failed)? {
            let entry = entry.with_context(failed)?;
            let path = entry.path();
            let extension = path.extension().and_then(|it| it.to_str());
            if entry.file_type().with_context(failed)?.is_dir() {
                folders.extend(is_recursive.then_some(path));
            } else if matches!(extension, Some("yaml" | "yml" | "json")) {
                found.push(path);
            }
        }
    }
    found.sort();
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::text;

    #[test]
    fn directories_are_read_in_the_order_of_kubectl() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["b.yml", "a.json", "a/z.yaml", "c.yaml/d.yaml", "e.txt"] {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{{apiVersion: v1, kind: {name}}}")).unwrap();
        }
        std::os::unix::fs::symlink(dir.path(), dir.path().join("loop")).unwrap();
        let kinds = |recursive: bool| {
            let args =
                ManifestArgs { filename: vec![dir.path().into()], recursive, kustomize: None };
            let objects = args.read().unwrap().objects;
            objects.iter().map(|it| text(&it["kind"]).to_owned()).collect::<Vec<_>>()
        };
        assert_eq!(kinds(false), ["a.json", "b.yml"]);
        assert_eq!(kinds(true), ["a/z.yaml", "a.json", "b.yml", "c.yaml/d.yaml"]);
    }
}
