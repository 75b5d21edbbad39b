//! A file that all agents of a machine share, and that the last one to leave removes.
//!
//! The directory `.kontiki` beside it holds a lock, a record for each agent, and the number of
//! directories that agents have created for the file.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, symlink};
use std::path::{Path, PathBuf};

use kontiki_io::atomic_file::{self, Durability, Mode};
use nix::fcntl::{Flock, FlockArg};

use crate::short_hash;

const RECORDS: &str = ".kontiki";
const AGENT_PREFIX: &str = "agent-";
const CREATED: &str = "created";
/// An attempt to lock the records fails only if another agent removes them at that moment.
const MAX_LOCK_ATTEMPTS: usize = 100;

pub struct SharedFile {
    dir: PathBuf,
    name: &'static str,
    /// The data directory of the agent.
    owner: PathBuf,
}

impl SharedFile {
    pub fn new(dir: &Path, name: &'static str, data_dir: &Path) -> Self {
        let owner = std::path::absolute(data_dir).unwrap_or(data_dir.to_owned());
        Self { dir: dir.to_owned(), name, owner }
    }

    fn records(&self) -> PathBuf {
        self.dir.join(RECORDS).join(self.name)
    }

    /// A link to the agent's data directory, so that an agent that was deleted without a cleanup
    /// does not count.
    fn own_record(&self) -> PathBuf {
        let id = short_hash(&self.owner.to_string_lossy(), 12);
        self.records().join(format!("{AGENT_PREFIX}{id}"))
    }

    /// Records that the agent uses the file, and writes the file unless `keeps` accepts what is at
    /// its path.
    pub fn enter(
        &self,
        content: &[u8],
        mode: u32,
        keeps: impl Fn(&Path) -> bool,
    ) -> io::Result<()> {
        let n_created = self.dir.ancestors().take_while(|dir| !dir.exists()).count();
        let _lock = self.lock()?;
        if n_created > 0 {
            fs::write(self.records().join(CREATED), n_created.to_string())?;
        }
        if !self.own_record().is_symlink() {
            symlink(&self.owner, self.own_record())?;
        }
        let path = self.dir.join(self.name);
        if keeps(&path) { Ok(()) } else { replace(&path, content, mode) }
    }

    /// Removes the file unless another agent uses it. Returns the directories that agents have
    /// created for it, the innermost first.
    pub fn leave(&self) -> io::Result<Vec<PathBuf>> {
        if !self.own_record().is_symlink() {
            return Ok(Vec::new());
        }
        let _lock = self.lock()?;
        let records = self.records();
        fs::remove_file(self.own_record())?;
        let is_agent = |entry: &fs::DirEntry| {
            entry.file_name().to_string_lossy().starts_with(AGENT_PREFIX) && entry.path().exists()
        };
        if fs::read_dir(&records)?.flatten().any(|entry| is_agent(&entry)) {
            return Ok(Vec::new());
        }
        remove(&self.dir.join(self.name))?;
        let created = fs::read_to_string(records.join(CREATED)).ok();
        let n_created = created.and_then(|text| text.parse().ok()).unwrap_or(0);
        // The lock goes last, because another agent can enter as soon as it is gone.
        for entry in fs::read_dir(&records)?.flatten().filter(|it| it.file_name() != "lock") {
            remove(&entry.path())?;
        }
        remove(&records.join("lock"))?;
        remove_empty([records, self.dir.join(RECORDS)]);
        Ok(self.dir.ancestors().take(n_created).map(Path::to_owned).collect())
    }

    fn lock(&self) -> io::Result<Flock<File>> {
        let records = self.records();
        let mut options = File::options();
        options.append(true).create(true).mode(0o600);
        for _ in 0..MAX_LOCK_ATTEMPTS {
            let opened =
                fs::create_dir_all(&records).and_then(|()| options.open(records.join("lock")));
            let file = match opened {
                Err(error) if is_race(&error) => continue,
                opened => opened?,
            };
            let lock = Flock::lock(file, FlockArg::LockExclusive).map_err(|(_, errno)| errno)?;
            if lock.metadata()?.nlink() > 0 {
                return Ok(lock);
            }
        }
        Err(io::Error::other(format!("failed to create and lock {}", records.display())))
    }
}

/// Whether creating something may have failed because another agent has just removed its directory.
pub fn is_race(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::AlreadyExists)
}

/// Writes a file atomically. Container runtimes ignore the extension of the temporary file.
pub fn replace(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let temporary = path.with_extension("new");
    // An empty file after a power failure would be kept like an add-on's edit.
    atomic_file::replace(path, &temporary, Mode::Masked(mode), Durability::SyncFile, |file| {
        file.write_all(content)
    })
}

/// Removes a file; an absent one is not an error.
pub fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Removes those directories that nobody else has files in.
pub fn remove_empty(dirs: impl IntoIterator<Item = PathBuf>) {
    for dir in dirs {
        let _ = fs::remove_dir(dir);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn agent(root: &Path, name: &str) -> SharedFile {
        fs::create_dir(root.join(name)).unwrap();
        SharedFile::new(&root.join("cni/bin"), "file", &root.join(name))
    }

    #[test]
    fn last_agent_removes_the_file_and_its_directories() {
        let root = tempfile::tempdir().unwrap();
        let [first, second, deleted] = ["a", "b", "c"].map(|name| agent(root.path(), name));
        let path = root.path().join("cni/bin/file");
        first.enter(b"original", 0o644, Path::exists).unwrap();
        fs::write(&path, "edited").unwrap();
        second.enter(b"original", 0o644, Path::exists).unwrap();
        deleted.enter(b"original", 0o644, Path::exists).unwrap();
        fs::remove_dir(root.path().join("c")).unwrap();
        for _ in 0..2 {
            remove_empty(first.leave().unwrap());
        }
        assert_eq!(fs::read_to_string(&path).unwrap(), "edited");
        remove_empty(second.leave().unwrap());
        assert!(!root.path().join("cni").exists());
    }

    #[test]
    fn file_exists_while_any_of_many_agents_uses_it() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("cni/bin/file");
        let agents = ["a", "b", "c"].map(|name| agent(root.path(), name));
        std::thread::scope(|scope| {
            for agent in &agents {
                scope.spawn(|| {
                    for _ in 0..50 {
                        agent.enter(b"content", 0o644, Path::exists).unwrap();
                        assert_eq!(fs::read(&path).unwrap(), b"content");
                        remove_empty(agent.leave().unwrap());
                    }
                });
            }
        });
        assert!(!path.exists());
    }
}
