//! Packs a bind-mounted file or directory into a Secret, for nodes that do not have the files of
//! this machine. It uses a Secret and not a ConfigMap, because such files often contain keys and
//! passwords.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{KeyToPath, Secret, SecretVolumeSource, Volume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_apimachinery::field_path::OrEmpty as _;

use crate::cluster::Existing;
use crate::fields::non_empty;
use crate::names::hash;
use crate::shared::{FILE_KEY, FILE_MODE, MAX_FILE_BYTES, Shipped};
use crate::workload::Workload;

/// The maximum number of files and directories in one bind mount. The limit is needed because the
/// pod's spec lists each file.
const MAX_ENTRIES: usize = 1000;

const PLACEHOLDERS: [&str; 3] = [".gitignore", ".gitkeep", ".keep"];

pub struct Shipment {
    files: Vec<(KeyToPath, Vec<u8>)>,
    is_directory: bool,
}

impl Shipment {
    /// Reads a file, or the files below a directory. Symbolic links are followed.
    pub fn read(root: &Path) -> Result<Self> {
        let is_directory = root.is_dir();
        let mut pending = vec![(root.to_owned(), PathBuf::new())];
        let mut files = Vec::new();
        let mut n_entries = 0;
        let mut n_bytes = 0;
        while let Some((path, relative)) = pending.pop() {
            let failed = || format!("cannot read {}", path.display());
            let found = fs::metadata(&path).with_context(failed)?;
            if found.is_dir() {
                for entry in fs::read_dir(&path).with_context(failed)? {
                    n_entries += 1;
                    ensure!(
                        n_entries <= MAX_ENTRIES,
                        "the directory has more than {MAX_ENTRIES} files"
                    );
                    let entry = entry.with_context(failed)?;
                    pending.push((entry.path(), relative.join(entry.file_name())));
                }
                continue;
            }
            ensure!(found.is_file(), "{} is not a regular file", path.display());
            n_bytes += found.len();
            ensure!(n_bytes <= MAX_FILE_BYTES, "the content is larger than 1 MiB");
            let name = if is_directory { relative.to_str() } else { Some(FILE_KEY) };
            let name = name.filter(|it| !it.starts_with(".."));
            let name = name.with_context(|| format!("the name {relative:?} is not allowed"))?;
            // The copy belongs to root, so it has to be readable for all users. The write bits of
            // the group and of others are dropped: they depend on the umask of a checkout, and a
            // change would replace the containers needlessly.
            let mode = (found.permissions().mode() & 0o755 | FILE_MODE).cast_signed();
            let item = KeyToPath { path: name.to_owned(), mode: Some(mode), ..Default::default() };
            files.push((item, fs::read(&path).with_context(failed)?));
        }
        files.sort_by(|left, right| left.0.path.cmp(&right.0.path));
        Ok(Self { files, is_directory })
    }

    /// Whether this is a directory without files, apart from placeholders such as `.gitkeep`.
    pub fn is_empty(&self) -> bool {
        self.files.iter().all(|(item, _)| PLACEHOLDERS.contains(&item.path.as_str()))
    }

    /// Whether this is a single file with text. An empty or binary file that is bound for writing
    /// counts as data instead, such as `acme.json` or a SQLite database.
    pub fn is_text_file(&self) -> bool {
        let is_text = |content: &[u8]| {
            !content.is_empty() && !content.contains(&0) && str::from_utf8(content).is_ok()
        };
        !self.is_directory && self.files.iter().all(|(_, content)| is_text(content))
    }

    pub fn into_secret(self, metadata: ObjectMeta, existing: &Existing) -> (Secret, Shipped) {
        let mounted = mounted_items(existing, metadata.name.or_empty());
        let mut items = Vec::new();
        let mut data = BTreeMap::new();
        for (mut item, content) in self.files {
            item.key = key_of(&item.path, &mounted);
            data.insert(item.key.clone(), ByteString(content));
            items.push(item);
        }
        let source = SecretVolumeSource {
            secret_name: metadata.name.clone(),
            items: non_empty(items),
            ..Default::default()
        };
        let shipped = Shipped {
            source: Volume { secret: Some(source), ..Default::default() },
            sub_path: (!self.is_directory).then(|| FILE_KEY.to_owned()),
        };
        (Secret { metadata, data: Some(data), ..Default::default() }, shipped)
    }
}

/// The files that the current workloads mount from a Secret.
fn mounted_items<'a>(existing: &'a Existing, secret: &str) -> Vec<&'a KeyToPath> {
    let specs = existing.workloads.iter().filter_map(Workload::pod_spec);
    let sources = specs.flat_map(|it| it.volumes.or_empty()).filter_map(|it| it.secret.as_ref());
    let sources = sources.filter(|it| it.secret_name.or_empty() == secret);
    sources.flat_map(|it| it.items.or_empty()).collect()
}

/// The key of a file in its Secret. Running pods see each change of the Secret, so a key must never
/// be reused for another file. New keys are therefore derived from the file's path. Earlier
/// versions used `file-0`, `file-1` and so on. Such a key is kept as long as all workloads use it
/// for the same file.
fn key_of(path: &str, mounted: &[&KeyToPath]) -> String {
    let is_own = |key: &str| mounted.iter().all(|it| it.key != key || it.path == path);
    let current = mounted.iter().find(|it| it.path == path && is_own(&it.key));
    current.map_or_else(|| format!("file-{:016x}", hash(path)), |it| it.key.clone())
}
