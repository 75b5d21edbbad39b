//! Applies a project as a release, which the cluster records. With `--rollback-on-failure`, the
//! [`Release`] also watches the rollout, and rolls all changes back if that fails.

use std::path::Path;

use anyhow::Result;
use kontiki_actions::release::records::previous;
use kontiki_actions::release::{Lock, MAX_OUTAGE, OnFailure, Release, Scope};

use crate::apply::{self, UpOptions};
use crate::cluster::Cluster;
use crate::command::ProjectArgs;
use crate::project::Project;
use crate::published;
use crate::releases::commit_of;

/// Like [`apply::up`], under the project's lock. `directory` has the project's files.
pub(crate) async fn up(
    target: &ProjectArgs,
    (lock, on_failure): (&Lock, OnFailure),
    cluster: &mut Cluster,
    (project, directory): (&mut Project, &Path),
    mut options: UpOptions,
) -> Result<()> {
    published::prepare(cluster, project).await?;
    let flags = target.kubeconfig.to_args();
    let release = Release::start(lock, on_failure, options.timeout, flags).await?;
    let scope = Scope {
        manifests: &Vec::from_iter(project.objects()),
        other_paths: cluster.own_paths()?,
        commit: commit_of(directory).await,
        restores: None,
    };
    if on_failure == OnFailure::RollBack {
        // `Release` waits for the services itself, so `apply` does not need to. `Release` does not
        // count an outage of the API towards its timeout. To match that, extend the timeout of
        // `apply` by the longest tolerated outage.
        options.wait = false;
        options.timeout = options.timeout.saturating_add(MAX_OUTAGE);
    }

    // The first client may be connected to a replica that fails during the release, so the steps
    // after the release get a new one.
    let afterwards = lock.client().await?;
    cluster.objects = release.client().await?;
    let applying = Box::pin(async {
        let written = apply::write(cluster, project, &options).await?;
        release.mark_written().await?;
        written.wait(cluster, project, &options).await
    });
    let number = release.record(scope, applying, &|line| eprintln!("{line}")).await?;
    cluster.objects = afterwards;
    if let Some(number) = number {
        announce(target, lock, cluster, number).await;
    }
    Ok(())
}

/// Prints the number of the release, and the command that takes it back.
pub(crate) async fn announce(target: &ProjectArgs, lock: &Lock, cluster: &Cluster, number: u64) {
    // The release has succeeded, so a failure here only costs the hint.
    let mut releases = lock.project().releases(&cluster.objects).await.unwrap_or_default();
    releases.retain(|it| it.number <= number);
    let has_earlier = |earlier: &u64| *earlier > 0 || !cluster.existing.workloads.is_empty();
    let command = previous(&releases).filter(has_earlier).and_then(|earlier| {
        let mut words = vec!["-p".to_owned(), cluster.project.clone()];
        words.extend(["-n".to_owned(), cluster.namespace.clone()]);
        words.extend(["--to".to_owned(), earlier.to_string()]);
        words.extend(target.kubeconfig.to_args());
        shlex::try_join(words.iter().map(String::as_str)).ok()
    });
    match command {
        Some(flags) => {
            eprintln!("This is release {number}. To take it back: kontiki compose undo {flags}");
        }
        None => eprintln!("This is release {number}."),
    }
}
