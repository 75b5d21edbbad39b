//! Reports changed paths in batches. inotify only watches single directories, so each one that a
//! rule needs gets a watch as soon as it appears.
//!
//! Files are watched through their directory, because many editors save by renaming a new file.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures::StreamExt as _;
use inotify::{EventMask, EventOwned, EventStream, Inotify, WatchDescriptor, WatchMask};
use kontiki_io::output;
use tokio::time::{Instant, timeout_at};

use super::rules::Rule;

/// A batch ends when no file has changed for this long.
const QUIET_PERIOD: Duration = Duration::from_millis(100);
/// A batch also ends at this age, so that a file that is written all the time delays no other.
const MAX_BATCH_AGE: Duration = Duration::from_secs(2);
const BUFFER_BYTES: usize = 64 << 10;
const EVENTS: WatchMask = WatchMask::CREATE
    .union(WatchMask::MODIFY)
    .union(WatchMask::ATTRIB)
    .union(WatchMask::DELETE)
    .union(WatchMask::MOVED_FROM)
    .union(WatchMask::MOVED_TO)
    .union(WatchMask::ONLYDIR)
    .union(WatchMask::DONT_FOLLOW);

pub struct Tree {
    events: EventStream<Vec<u8>>,
    directories: BTreeMap<WatchDescriptor, PathBuf>,
}

/// Changed paths, each with whether its first event was its creation.
type Batch = BTreeMap<PathBuf, bool>;

impl Tree {
    pub fn new(rules: &[Rule]) -> Result<Self> {
        let events = Inotify::init()
            .and_then(|inotify| inotify.into_event_stream(vec![0; BUFFER_BYTES]))
            .context("failed to watch files (check the sysctl fs.inotify.max_user_instances)")?;
        let mut tree = Self { events, directories: BTreeMap::new() };
        tree.list(rules)?;
        Ok(tree)
    }

    /// All paths that match a rule. Their directories are watched from now on.
    pub fn list(&mut self, rules: &[Rule]) -> Result<BTreeSet<PathBuf>> {
        // The parent shows when the path itself is created or replaced.
        let roots = rules
            .iter()
            .map(|rule| rule.path.ancestors().skip(1).find(|it| it.is_dir()).unwrap_or(&rule.path));
        let mut found = BTreeSet::new();
        for root in roots.collect::<BTreeSet<&Path>>() {
            found.append(&mut self.scan(root, rules)?);
        }
        Ok(found)
    }

    /// Watches a directory and those below it, and returns the matching paths in them. Each is read
    /// after its watch was added, so no new file is missed.
    fn scan(&mut self, root: &Path, rules: &[Rule]) -> Result<BTreeSet<PathBuf>> {
        let mut found = BTreeSet::new();
        let mut pending = vec![root.to_owned()];
        while let Some(directory) = pending.pop() {
            let entries = self.events.watches().add(&directory, EVENTS).and_then(|watch| {
                self.directories.insert(watch, directory.clone());
                std::fs::read_dir(&directory)
            });
            let entries = match entries {
                Ok(entries) => entries,
                Err(error) => {
                    let failed = format!("failed to watch {}", directory.display());
                    match error.kind() {
                        ErrorKind::NotFound | ErrorKind::NotADirectory => {}
                        ErrorKind::StorageFull => bail!(
                            "{failed}: there are too many directories. Add some to `ignore`, or \
                             raise the sysctl fs.inotify.max_user_watches."
                        ),
                        _ => output::warn(&format!("{failed}: {error}")),
                    }
                    continue;
                }
            };
            // An entry that cannot be read has been deleted, which causes an event.
            for entry in entries.flatten() {
                let path = entry.path();
                let is_directory = entry.file_type().is_ok_and(|it| it.is_dir());
                if is_directory && rules.iter().any(|it| it.needs(&path)) {
                    pending.push(path.clone());
                }
                if rules.iter().any(|it| it.matches(&path)) {
                    found.insert(path);
                }
            }
        }
        Ok(found)
    }

    /// Waits for changes that match a rule, and returns their paths.
    pub async fn changes(&mut self, rules: &[Rule]) -> Result<BTreeSet<PathBuf>> {
        loop {
            let mut batch = Batch::new();
            while batch.is_empty() {
                let event = self.events.next().await;
                self.record(event, rules, &mut batch)?;
            }
            let latest = Instant::now() + MAX_BATCH_AGE;
            let mut end = Instant::now() + QUIET_PERIOD;
            while Instant::now() < latest
                && let Ok(event) = timeout_at(end, self.events.next()).await
            {
                if self.record(event, rules, &mut batch)? {
                    end = latest.min(Instant::now() + QUIET_PERIOD);
                }
            }
            // A temporary file that has come and gone is no change.
            batch.retain(|path, is_new| !*is_new || path.symlink_metadata().is_ok());
            if !batch.is_empty() {
                return Ok(batch.into_keys().collect());
            }
        }
    }

    /// Adds an event to a batch, and returns whether it concerns a rule.
    fn record(
        &mut self,
        event: Option<std::io::Result<EventOwned>>,
        rules: &[Rule],
        batch: &mut Batch,
    ) -> Result<bool> {
        let event = event.context("inotify has ended")?.context("failed to read from inotify")?;
        let mask = event.mask;
        if mask.contains(EventMask::Q_OVERFLOW) {
            output::warn("too many files have changed at once, so deletions may have been missed");
            batch.extend(self.list(rules)?.into_iter().map(|path| (path, false)));
            return Ok(true);
        }
        if mask.contains(EventMask::IGNORED) {
            self.directories.remove(&event.wd);
        }
        let (Some(directory), Some(name)) = (self.directories.get(&event.wd), event.name) else {
            return Ok(false);
        };
        let path = directory.join(name);
        let mut changed = BTreeSet::new();
        if mask.contains(EventMask::ISDIR) {
            if mask.contains(EventMask::ATTRIB) {
                return Ok(false);
            } else if mask.contains(EventMask::MOVED_FROM) {
                self.forget(&path);
            } else if !mask.contains(EventMask::DELETE) && rules.iter().any(|it| it.needs(&path)) {
                changed = self.scan(&path, rules)?;
            }
        }
        let is_match = rules.iter().any(|it| it.matches(&path));
        if is_match {
            batch.entry(path).or_insert(mask.contains(EventMask::CREATE));
        }
        let is_relevant = is_match || !changed.is_empty();
        batch.extend(changed.into_iter().map(|path| (path, false)));
        Ok(is_relevant)
    }

    /// Ends the watches of a directory that has moved, which would report its old paths.
    fn forget(&mut self, moved: &Path) {
        let mut watches = self.events.watches();
        for (watch, _) in self.directories.extract_if(.., |_, path| path.starts_with(moved)) {
            // This fails if the directory has been deleted since, which has ended the watch.
            let _ = watches.remove(watch);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::json;

    use super::*;
    use crate::mapping::Warnings;
    use crate::watch::rules::of_service;

    #[tokio::test]
    async fn saves_renames_and_new_folders_are_reported() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().canonicalize().unwrap();
        let at = |path: &str| root.join(path);
        let service = json!({"develop": {"watch": [
            {"action": "restart", "path": at("src"), "ignore": ["deps"]},
            {"action": "restart", "path": at("app.conf")},
        ]}});
        let rules = of_service("web", &service, &Warnings::default()).unwrap();
        let mut tree = Tree::new(&rules).unwrap();
        let mut expect = async |paths: &[&str]| {
            let expected: BTreeSet<PathBuf> = paths.iter().copied().map(at).collect();
            let mut found = BTreeSet::new();
            while !found.is_superset(&expected) {
                found.append(&mut tree.changes(&rules).await.unwrap());
            }
            assert_eq!(found, expected);
        };

        fs::create_dir_all(at("src/a/b")).unwrap();
        fs::create_dir_all(at("src/deps")).unwrap();
        fs::write(at("src/a/b/page"), "1").unwrap();
        expect(&["src", "src/a", "src/a/b", "src/a/b/page"]).await;

        for content in ["1", "2"] {
            fs::write(at("src/deps/library"), content).unwrap();
            for (temporary, file) in [("new", "app.conf"), ("src/a/b/new", "src/a/b/page")] {
                fs::write(at(temporary), content).unwrap();
                fs::rename(at(temporary), at(file)).unwrap();
            }
            expect(&["app.conf", "src/a/b/page"]).await;
        }

        fs::rename(at("src/a"), at("src/c")).unwrap();
        expect(&["src/a", "src/c", "src/c/b", "src/c/b/page"]).await;
        fs::remove_file(at("src/c/b/page")).unwrap();
        expect(&["src/c/b/page"]).await;
    }
}
