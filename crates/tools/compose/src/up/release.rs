//! `up --rollback-on-failure`: applies the project, and rolls all changes back if that fails. A
//! [`Release`] records the changes, watches the rollout, and performs the rollback.

use anyhow::Result;
use kontiki_actions::release::{MAX_OUTAGE, Release};
use kontiki_base::task::{TaskKind, spawn};

use crate::apply::{self, UpOptions};
use crate::cluster::Cluster;
use crate::command::ProjectArgs;
use crate::project::Project;
use crate::signals::{INTERRUPTED, Signals};

/// Like [`apply::up`], but succeeds only once all services are healthy.
pub(super) async fn up(
    target: &ProjectArgs,
    cluster: &mut Cluster,
    project: &mut Project,
    options: UpOptions,
) -> Result<()> {
    let release = Release::connect(&target.kubeconfig, options.timeout).await?;
    let plain = std::mem::replace(&mut cluster.objects, release.client().await?);
    // `Release` waits for the services itself, so `apply::up` does not need to. `Release` does not
    // count an outage of the API towards its timeout. To match that, extend the timeout of
    // `apply::up` by the longest tolerated outage.
    let timeout = options.timeout.saturating_add(MAX_OUTAGE);
    let options = UpOptions { wait: false, timeout, ..options };
    let workloads = Vec::from_iter(project.services.iter().map(|it| it.workload.to_json()));
    let applying = Box::pin(apply::up(cluster, project, &options));
    release.run((&workloads, &cluster.namespace), applying, &|line| eprintln!("{line}")).await?;
    cluster.objects = plain;

    // `Release` has installed signal handlers, so a signal no longer ends the process by default.
    // Exit on a signal explicitly, so that the user can still interrupt the remaining steps.
    let mut signals = Signals::new()?;
    spawn(TaskKind::Command, async move {
        signals.recv().await;
        std::process::exit(INTERRUPTED);
    });
    Ok(())
}
