//! Creates the symbolic links through which log collectors (Fluent Bit, Promtail, Vector) find the
//! output of containers, as a kubelet does:
//!
//! ```text
//! /var/log/containers/POD_NAMESPACE_CONTAINER-ID.log
//!     ─▶ /var/log/pods/NAMESPACE_POD_UID/CONTAINER/ATTEMPT.log
//!            ─▶ Docker's own file, in its JSON format
//! ```
//!
//! containerd writes the file in `/var/log/pods` itself, so only the first link is needed there.
//!
//! Other agents on this machine, and even a kubelet, may use the same directories. The agent cannot
//! tell who owns a link, so it only removes dangling links.

use std::collections::BTreeMap;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io};

use kontiki_agent_core::files::list;
use kontiki_runtime::{Capabilities, Container, labels, rotated_path};

/// The directory that log collectors watch.
pub const ROOT: &str = "/var/log";
const NAME_BYTES: usize = 255;
const SUFFIX: &str = ".log";

#[derive(Default)]
pub struct LogLinks {
    /// `None` on hollow nodes, whose containers write nothing.
    root: Option<PathBuf>,
    has_failed: AtomicBool,
}

struct Links {
    /// In `containers/`; points to `by_pod`.
    by_container: PathBuf,
    /// In `pods/`; the runtime's log file, or a link to it.
    by_pod: PathBuf,
}

impl LogLinks {
    /// Creates links below `root`, or none if that is `None`.
    pub fn below(root: Option<PathBuf>) -> Self {
        Self { root, has_failed: AtomicBool::new(false) }
    }

    fn links_of(&self, id: &str, container_labels: &BTreeMap<String, String>) -> Option<Links> {
        let label = |name: &str| container_labels.get(name).map(String::as_str);
        let container = label(labels::CONTAINER).filter(|name| *name != labels::PAUSE)?;
        let namespace = label(labels::POD_NAMESPACE)?;
        let pod = label(labels::POD_NAME)?;
        let uid = label(labels::POD_UID)?;
        let attempt = label(labels::ATTEMPT)?;
        let root = self.root.as_ref()?;
        let mut name = format!("{pod}_{namespace}_{container}-{id}");
        name.truncate(NAME_BYTES - SUFFIX.len());
        let dir = root.join("pods").join(format!("{namespace}_{pod}_{uid}"));
        Some(Links {
            by_container: root.join("containers").join(name + SUFFIX),
            by_pod: dir.join(container).join(format!("{attempt}{SUFFIX}")),
        })
    }

    /// Makes the links of a container that has started. Logs can also be read through the API, so a
    /// failure stops nothing; it is logged once.
    pub fn add(&self, found: &Container, runtime: Capabilities) {
        if found.log_path.is_empty() {
            return;
        }
        let Some(links) = self.links_of(&found.id, &found.labels) else {
            return;
        };
        let log = Path::new(&found.log_path);
        let made = if runtime.writes_pod_logs {
            ensure_link(&links.by_container, log)
        } else {
            ensure_link(&links.by_pod, log)
                .and_then(|()| ensure_link(&links.by_container, &links.by_pod))
        };
        if let Err(error) = made
            && !self.has_failed.swap(true, Ordering::Relaxed)
        {
            let path = links.by_container;
            tracing::warn!(%error, path = %path.display(), "log collectors will not find the logs of containers on this node");
        }
    }

    pub fn remove(&self, id: &str, container_labels: &BTreeMap<String, String>) {
        if let Some(links) = self.links_of(id, container_labels) {
            // Whatever remains is removed by the next sweep.
            let _ = fs::remove_file(&links.by_container);
            let _ = fs::remove_file(&links.by_pod);
            let _ = fs::remove_file(rotated_path(&links.by_pod));
            remove_empty(links.by_pod.ancestors().skip(1).take(2));
        }
    }

    /// Removes links whose container is gone.
    pub fn sweep(&self) {
        let Some(root) = &self.root else {
            return;
        };
        for container in list(&root.join("pods")).flat_map(|pod| list(&pod)) {
            let mut has_removed = false;
            for link in list(&container).filter(|link| is_dangling(link)) {
                has_removed |= fs::remove_file(link).is_ok();
            }
            if has_removed {
                remove_empty(container.ancestors().take(2));
            }
        }
        for link in list(&root.join("containers")).filter(|link| is_dangling(link)) {
            let _ = fs::remove_file(link);
        }
    }

    /// Removes dangling links and the empty top-level directories, when the node is removed for
    /// good.
    pub fn clean(&self) {
        self.sweep();
        if let Some(root) = &self.root {
            remove_empty([root.join("pods"), root.join("containers")].iter());
        }
    }
}

fn ensure_link(link: &Path, target: &Path) -> io::Result<()> {
    if fs::read_link(link).is_ok_and(|now| now == target) {
        return Ok(());
    }
    link.parent().map_or(Ok(()), fs::create_dir_all)?;
    match fs::remove_file(link) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => symlink(target, link),
    }
}

fn is_dangling(path: &Path) -> bool {
    let is_absent = fs::metadata(path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
    is_absent
        && fs::symlink_metadata(path).is_ok_and(|found| found.is_symlink())
        && !is_being_rotated(path)
}

/// During a rotation, the log behind a link only exists under its rotated name.
fn is_being_rotated(link: &Path) -> bool {
    let follow = |path: &Path| fs::read_link(path).ok();
    // On Docker, one link leads to another.
    let log = follow(link).map(|target| follow(&target).unwrap_or(target));
    log.is_some_and(|log| rotated_path(&log).exists())
}

/// Removes directories that are empty, the innermost first.
fn remove_empty<P: AsRef<Path>>(dirs: impl Iterator<Item = P>) {
    // Removing a directory that is not empty fails, as intended.
    dirs.for_each(|dir| drop(fs::remove_dir(dir)));
}

#[cfg(test)]
mod tests {
    use kontiki_runtime::{ContainerResources, ContainerState};

    use super::*;
    use crate::testing::TempDir;

    fn container(uid: &str, attempt: &str, log: &Path) -> Container {
        let labels = [
            (labels::CONTAINER, "main"),
            (labels::POD_NAME, "web"),
            (labels::POD_NAMESPACE, "shop"),
            (labels::POD_UID, uid),
            (labels::ATTEMPT, attempt),
        ];
        Container {
            id: format!("{uid}{attempt}"),
            name: String::new(),
            labels: labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
            state: ContainerState::Running { started_ms: 1 },
            pid: 1,
            image: String::new(),
            image_id: String::new(),
            stop_signal: String::new(),
            created_ms: 1,
            resources: ContainerResources::default(),
            log_path: log.to_string_lossy().into_owned(),
            user: None,
        }
    }

    fn names(dir: &Path) -> Vec<String> {
        let names = list(dir).map(|path| path.file_name().unwrap().to_owned());
        let mut names: Vec<_> = names.map(|name| name.into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn log_links_exist_until_the_container_is_removed() {
        let root = TempDir::new();
        let logs = ["a", "b", "c"].map(|name| root.join(name));
        logs.iter().for_each(|log| fs::write(log, "line").unwrap());
        let links = LogLinks::below(Some(root.clone()));
        let found = [
            container("u1", "0", &logs[0]),
            container("u1", "1", &logs[1]),
            container("u2", "0", &logs[2]),
        ];
        for _ in 0..2 {
            found.iter().for_each(|it| links.add(it, Capabilities::DOCKER));
        }
        let by_name = root.join("containers");
        let by_pod = root.join("pods");
        let first = by_name.join("web_shop_main-u10.log");
        assert_eq!(fs::read_link(&first).unwrap(), by_pod.join("shop_web_u1/main/0.log"));
        assert_eq!(fs::canonicalize(&first).unwrap(), logs[0]);

        links.remove(&found[0].id, &found[0].labels);
        assert_eq!(names(&by_pod.join("shop_web_u1/main")), ["1.log"]);
        // A kubelet's logs are files. Its directories and those of other agents may be empty for a
        // moment.
        fs::create_dir_all(by_pod.join("shop_other_u3/main")).unwrap();
        fs::remove_file(&logs[1]).unwrap();
        links.sweep();
        assert_eq!(names(&by_pod), ["shop_other_u3", "shop_web_u2"]);
        assert_eq!(names(&by_name), ["web_shop_main-u20.log"]);

        fs::remove_dir_all(by_pod.join("shop_other_u3")).unwrap();
        fs::remove_file(&logs[2]).unwrap();
        links.clean();
        assert!(!by_name.exists() && !by_pod.exists());
    }

    #[test]
    fn log_that_the_runtime_writes_is_not_replaced_by_a_link() {
        let root = TempDir::new();
        let log = root.join("pods/shop_web_u1/main/0.log");
        fs::create_dir_all(log.parent().unwrap()).unwrap();
        fs::write(&log, "line").unwrap();
        let links = LogLinks::below(Some(root.clone()));
        links.add(&container("u1", "0", &log), Capabilities::CONTAINERD);
        let link = root.join("containers/web_shop_main-u10.log");
        assert_eq!(fs::read_link(&link).unwrap(), log);
        assert_eq!(fs::read_to_string(link).unwrap(), "line");
    }

    #[test]
    fn links_survive_a_rotation_and_the_rotated_file_goes_with_its_container() {
        for (runtime, log) in [
            (Capabilities::DOCKER, "docker/json.log"),
            (Capabilities::CONTAINERD, "pods/shop_web_u1/main/0.log"),
        ] {
            let root = TempDir::new();
            let log = root.join(log);
            fs::create_dir_all(log.parent().unwrap()).unwrap();
            fs::write(rotated_path(&log), "old").unwrap();
            let links = LogLinks::below(Some(root.clone()));
            let found = container("u1", "0", &log);
            links.add(&found, runtime);
            links.sweep();
            fs::write(&log, "new").unwrap();
            let link = root.join("containers/web_shop_main-u10.log");
            assert_eq!(fs::read_to_string(link).unwrap(), "new");
            links.remove(&found.id, &found.labels);
            assert!(names(&root.join("pods")).is_empty());
        }
    }

    #[test]
    fn missing_log_directory_is_not_fatal() {
        let links = LogLinks::below(Some("/proc/no-such-folder".into()));
        links.add(&container("u1", "0", Path::new("/dev/null")), Capabilities::DOCKER);
        assert!(links.has_failed.load(Ordering::Relaxed));
        LogLinks::default()
            .add(&container("u1", "0", Path::new("/dev/null")), Capabilities::DOCKER);
    }
}
