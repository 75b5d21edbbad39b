//! Applies the files in the directory `manifests` of a replica's data directory, as k3s does with
//! `server/manifests`.
//!
//! Each replica applies its own directory, whether or not it is the leader. Otherwise a file would
//! wait until its replica is elected, and an unplanned election could bring back an older copy from
//! another directory. This way, the cluster only changes when somebody writes a file or starts a
//! replica. If two directorys contain the same object, the last one applied wins, so the
//! documentation recommends using only one replica's directory.
//!
//! Objects go through the API by server-side apply, so they are validated and audited. Deleting a
//! file deletes no objects: they may be in use, and the file may only have moved.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::Result;
use kontiki_apimachinery::time;
use kontiki_base::clock::SystemClock;
use kontiki_base::ticks;
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_client::manifests::{self, Manifests};
use kontiki_client::objects::ObjectClient;
use kontiki_io::files;
use kontiki_replication::Leadership;
use serde_json::json;
use tokio::sync::watch;

/// The name of the subdirectory of the data directory.
const FOLDER: &str = "manifests";
/// How often the directory is scanned, and failed files are retried.
const PERIOD: Duration = Duration::from_secs(5);
/// Field manager of the objects, and reporter of events.
const MANAGER: &str = "kontiki-manifests";
const EVENTS: &str = "/api/v1/namespaces/default/events";

/// A file's modification time and size.
type Stamp = Option<(SystemTime, u64)>;

/// The files that have been tried, each with its stamp at that time, and the reason if it could not
/// be applied.
#[derive(Default)]
struct Attempts(BTreeMap<PathBuf, (Stamp, Option<String>)>);

/// Applies files until aborted.
pub async fn run(data_dir: PathBuf, mut leadership: watch::Receiver<Leadership>) {
    let folder = data_dir.join(FOLDER);
    if let Err(error) = files::create_private_dir(&folder) {
        tracing::warn!("no manifests will be applied: {error:#}");
        return;
    }
    // Without a leader, every file would fail.
    let _ = leadership.wait_for(|it| it.leader.is_some()).await;
    let kubeconfig =
        KubeconfigArgs::default().or_file(Some(data_dir.join(kontiki_config::KUBECONFIG)));
    let mut attempts = Attempts::default();
    loop {
        for (path, stamp) in attempts.due(&folder) {
            let applied = apply(&kubeconfig, &path).await;
            let Some(reason) = attempts.record(&path, stamp, applied) else {
                continue;
            };
            let file = path.display();
            tracing::warn!(
                %file,
                error = reason,
                "failed to apply a manifest. It will be tried again."
            );
            if let Err(error) = report(&kubeconfig, &path, &reason).await {
                tracing::debug!("failed to create an event: {error:#}");
            }
        }
        ticks::next(PERIOD).await;
    }
}

impl Attempts {
    /// The files that are new, have changed, or could not be applied.
    fn due(&mut self, folder: &Path) -> Vec<(PathBuf, Stamp)> {
        // If somebody has removed the directory, there are no manifests.
        let paths = manifests::list_folder(folder).unwrap_or_default();
        self.0.retain(|path, _| paths.contains(path));
        let stamped = paths.into_iter().map(|path| {
            let stamp = fs::metadata(&path).and_then(|it| Ok((it.modified()?, it.len())));
            (path, stamp.ok())
        });
        let is_due = |(path, stamp): &(PathBuf, Stamp)| {
            let before = self.0.get(path);
            before.is_none_or(|(seen, last_error)| seen != stamp || last_error.is_some())
        };
        stamped.filter(is_due).collect()
    }

    /// Records an attempt. Returns its error, unless the previous attempt had the same one.
    fn record(&mut self, path: &Path, stamp: Stamp, applied: Result<()>) -> Option<String> {
        // Keep only the first line. The later lines of a parser's error quote the file, which may
        // contain a Secret.
        let last_error = applied.err().map(|error| {
            let text = format!("{error:#}");
            text.lines().next().unwrap_or_default().to_owned()
        });
        let now = (stamp, last_error.clone());
        let before = self.0.insert(path.to_owned(), now);
        last_error
            .filter(|reason| before.and_then(|(_, last_error)| last_error).as_ref() != Some(reason))
    }
}

/// Applies the objects of a file in order, and stops at the first error.
async fn apply(kubeconfig: &KubeconfigArgs, path: &Path) -> Result<()> {
    let mut file = Manifests::default();
    file.read_file(path)?;
    let found = file.objects;
    let mut objects = ObjectClient::connect(kubeconfig).await?;
    objects.manager = MANAGER;
    for manifest in &found {
        if objects.resource_of(manifest).is_err() {
            // An earlier manifest may have defined the kind.
            objects.refresh_discovery().await?;
        }
        objects.apply(manifest, &objects.namespace).await?;
    }
    for warning in file.warnings {
        tracing::warn!("{warning}");
    }
    tracing::info!(file = %path.display(), n_objects = found.len(), "manifest applied");
    Ok(())
}

/// Creates a warning event, so that the failure shows in `kubectl get events`.
async fn report(kubeconfig: &KubeconfigArgs, path: &Path, reason: &str) -> Result<()> {
    let now = time::rfc3339(SystemClock::shared().unix_ms());
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let event = json!({
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {"generateName": "manifest-"},
        "involvedObject": {"kind": "Manifest", "namespace": "default", "name": name},
        "type": "Warning",
        "reason": "NotApplied",
        "message": reason,
        "source": {"component": MANAGER},
        "firstTimestamp": now,
        "lastTimestamp": now,
        "count": 1,
    });
    let client = kubeconfig.api_client().await?;
    client.send_with("POST", EVENTS, &[], event.to_string().into()).await?.check()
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
        let mut attempts = Attempts::default();
        let mut attempt = |applied: Result<()>| {
            let due = attempts.due(dir.path());
            assert!(due.len() <= 1, "{due:?}");
            let (path, stamp) = due.into_iter().next()?;
            assert_eq!(path, web);
            Some(attempts.record(&path, stamp, applied))
        };
        let refused = || Err(anyhow!("line 1 is wrong\n1 | password: x"));
        let reported = Some(Some("line 1 is wrong".to_owned()));
        assert_eq!(attempt(refused()), reported);
        assert_eq!(attempt(refused()), Some(None), "the same error is reported once");
        assert_eq!(attempt(Ok(())), Some(None));
        assert_eq!(attempt(Ok(())), None, "nothing is due");
        fs::write(&web, "ab").unwrap();
        assert_eq!(attempt(refused()), reported);
        fs::remove_file(&web).unwrap();
        assert_eq!(attempt(Ok(())), None);
    }
}
