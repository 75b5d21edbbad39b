//! `up --rollback-on-failure`: applies the project as a release, which is taken back if it fails.

use anyhow::Result;
use kontiki_actions::release::{MAX_OUTAGE, Release};
use kontiki_base::task::{TaskKind, spawn};

use crate::apply::{self, UpOptions};
use crate::cluster::Cluster;
use crate::command::ProjectArgs;
use crate::project::Project;
use crate::signals::{INTERRUPTED, Signals};

/// Like [`apply::up`], and succeeds only once all services are healthy.
pub(super) async fn up(
    target: &ProjectArgs,
    cluster: &mut Cluster,
    project: &mut Project,
    options: UpOptions,
) -> Result<()> {
    let release = Release::connect(&target.kubeconfig, options.timeout).await?;
    let plain = std::mem::replace(&mut cluster.objects, release.client().await?);
    // The release waits for the services, and does not count an outage of the API towards its
    // limit. So `up` does not wait at the end, and its other waits allow for an outage.
    let timeout = options.timeout.saturating_add(MAX_OUTAGE);
    let options = UpOptions { wait: false, timeout, ..options };
    let workloads = Vec::from_iter(project.services.iter().map(|it| it.workload.to_json()));
    let applying = Box::pin(apply::up(cluster, project, &options));
    release.run((&workloads, &cluster.namespace), applying, &|line| eprintln!("{line}")).await?;
    cluster.objects = plain;

    // The release has installed signal handlers, so signals no longer end the process. End it here,
    // so that the user can still interrupt the remaining steps.
    let mut signals = Signals::new()?;
    spawn(TaskKind::Command, async move {
        signals.recv().await;
        std::process::exit(INTERRUPTED);
    });
    Ok(())
}
