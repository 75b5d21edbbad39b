//! Applies the files in the folder `manifests` of a replica's data directory, as k3s does with `server/manifests`.
//!
//! Each replica applies its own folder, whoever leads. If the leader alone did, a file would wait for the day on which its replica
//! leads, and a change of leadership, which nobody plans, could bring back the older copy of another folder. This way, the
//! cluster only changes when somebody writes a file or starts a replica. Where two folders have the same object, the
//! last one that was applied counts, so the documentation advises to use the folder of one replica.
//!
//! Objects take the same way as those of `kontiki apply`, through the API, so they are checked and recorded like any others. A
//! file that is deleted deletes nothing: its objects may be in use, and the file may only have moved.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::Result;
use bytes::Bytes;
use kontiki_apimachinery::time;
use kontiki_base::clock::SystemClock;
use kontiki_replication::Leadership;
use serde_json::json;
use tokio::sync::watch;

use crate::commands::plan::manifests;
use crate::files;
use crate::https::Client;
use crate::kubeconfig::Which;
use crate::objects::Objects;

/// The folder below the data directory.
const FOLDER: &str = "manifests";
/// How often the folder is looked at, and a file tried again that could not be applied.
const PERIOD: Duration = Duration::from_secs(5);
/// Field manager of the objects, and reporter of events.
const MANAGER: &str = "kontiki-manifests";
/// Where the events are.
const EVENTS: &str = "/api/v1/namespaces/default/events";

/// When a file was changed last, and its size.
type Stamp = Option<(SystemTime, u64)>;

/// The files that have been tried, each with its stamp at that time, and the reason if it could not be applied.
#[derive(Default)]
struct Tried(BTreeMap<PathBuf, (Stamp, Option<String>)>);

/// Applies files until aborted.
pub async fn run(data_dir: PathBuf, mut leadership: watch::Receiver<Leadership>) {
    let folder = data_dir.join(FOLDER);
    if let Err(error) = files::create_private_dir(&folder) {
        tracing::warn!("no manifests will be applied: {error:#}");
        return;
    }
    // Before, every file would fail.
    let _ = leadership.wait_for(|it| it.leader.is_some()).await;
    let which = Which::file(data_dir.join("kubeconfig"));
    let mut tried = Tried::default();
    loop {
        for (path, stamp) in tried.due(&folder) {
            let applied = apply(&which, &path).await;
            let Some(why) = tried.note(&path, stamp, applied) else {
                continue;
            };
            let file = path.display();
            tracing::warn!(%file, why, "a manifest cannot be applied; trying again");
            if let Err(error) = report(&which, &path, &why).await {
                tracing::debug!("no event: {error:#}");
            }
        }
        tokio::time::sleep(PERIOD).await;
    }
}

impl Tried {
    /// The files that are new, have changed, or could not be applied.
    fn due(&mut self, folder: &Path) -> Vec<(PathBuf, Stamp)> {
        // If somebody has removed the folder, there are no manifests.
        let paths = manifests::in_folder(folder).unwrap_or_default();
        self.0.retain(|path, _| paths.contains(path));
        let stamped = paths.into_iter().map(|path| {
            let stamp = fs::metadata(&path).and_then(|it| Ok((it.modified()?, it.len())));
            (path, stamp.ok())
        });
        let is_due = |(path, stamp): &(PathBuf, Stamp)| {
            let before = self.0.get(path);
            before.is_none_or(|(seen, trouble)| seen != stamp || trouble.is_some())
        };
        stamped.filter(is_due).collect()
    }

    /// Remembers an attempt, and returns why it failed unless that was the reason before.
    fn note(&mut self, path: &Path, stamp: Stamp, applied: Result<()>) -> Option<String> {
        // Further lines of a parser's error quote the file, which may contain a Secret.
        let trouble = applied.err().map(|error| {
            let text = format!("{error:#}");
            text.lines().next().unwrap_or_default().to_owned()
        });
        let now = (stamp, trouble.clone());
        let before = self.0.insert(path.to_owned(), now);
        trouble.filter(|why| before.and_then(|(_, trouble)| trouble).as_ref() != Some(why))
    }
}

/// Applies the objects of a file in their order, up to the first that is refused.
async fn apply(which: &Which, path: &Path) -> Result<()> {
    let mut found = Vec::new();
    manifests::parse(&files::read(path)?, &path.display().to_string(), &mut found)?;
    let mut objects = Objects::connect(which).await?;
    for manifest in &found {
        if objects.of(manifest).is_err() {
            // Perhaps one of the objects before has defined the kind.
            objects = Objects::connect(which).await?;
        }
        objects.manager = MANAGER;
        let namespace = objects.namespace.clone();
        objects.apply(manifest, &namespace).await?;
    }
    tracing::info!(file = %path.display(), n_objects = found.len(), "manifest applied");
    Ok(())
}

/// Tells those who look for their objects, with `kubectl get events`.
async fn report(which: &Which, path: &Path, why: &str) -> Result<()> {
    let now = time::rfc3339(SystemClock::shared().unix_ms());
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let event = json!({
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {"generateName": "manifest-"},
        "involvedObject": {"kind": "Manifest", "namespace": "default", "name": name},
        "type": "Warning",
        "reason": "NotApplied",
        "message": why,
        "source": {"component": MANAGER},
        "firstTimestamp": now,
        "lastTimestamp": now,
        "count": 1,
    });
    let mut connection = Client::new(which.serving_access().await?)?
        .connect()
        .await?;
    let body = Bytes::from(event.to_string());
    connection.send("POST", EVENTS, body).await?.check()
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    #[test]
    fn a_file_is_due_until_it_is_applied_and_again_when_it_changes() {
        let dir = tempfile::tempdir().unwrap();
        let [web, readme] = ["web.yaml", "README"].map(|name| dir.path().join(name));
        fs::write(&web, "a").unwrap();
        fs::write(readme, "").unwrap();
        let mut tried = Tried::default();
        let mut attempt = |applied: Result<()>| {
            let due = tried.due(dir.path());
            assert!(due.len() <= 1, "{due:?}");
            let (path, stamp) = due.into_iter().next()?;
            assert_eq!(path, web);
            Some(tried.note(&path, stamp, applied))
        };
        let refused = || Err(anyhow!("line 1 is wrong\n1 | password: x"));
        let told = Some(Some("line 1 is wrong".to_owned()));
        assert_eq!(attempt(refused()), told);
        assert_eq!(attempt(refused()), Some(None), "it is told once");
        assert_eq!(attempt(Ok(())), Some(None));
        assert_eq!(attempt(Ok(())), None, "nothing is due");
        fs::write(&web, "ab").unwrap();
        assert_eq!(attempt(refused()), told);
        fs::remove_file(&web).unwrap();
        assert_eq!(attempt(Ok(())), None);
    }
}
