//! Keeps commands from cutting off a service that runs to completion, such as a migration.

use std::time::Duration;

use anyhow::{Result, ensure};
use kontiki_actions::release::{is_running_job, job_output, wait_for_job};
use kontiki_apimachinery::meta::Meta;
use kontiki_io::output;
use serde_json::Value;

use crate::cluster::Cluster;
use crate::names::{NAME, label_of};

/// Whether an object is a migration that is running. A run of a scheduled task has an owner, and is
/// no migration.
fn is_running(object: &Value) -> bool {
    is_running_job(object) && Meta::new(object).owners().is_empty()
}

/// Waits for the migrations that an earlier command has left running. Fails if one does not end.
pub async fn wait_for_migrations(cluster: &Cluster, timeout: Duration) -> Result<()> {
    for job in cluster.existing.own.iter().filter(|it| is_running(it)) {
        let report = |line: &str| eprintln!("{line}");
        let service = label_of(job, NAME);
        ensure!(
            wait_for_job(&cluster.objects, &cluster.path(job)?, timeout, &report).await?,
            "nothing was changed, because {service} is still running, and would be cut off. Wait \
             for it, or stop it with `kontiki compose rm --stop {service}`."
        );
    }
    Ok(())
}

/// If an object that is about to be deleted is a running migration, says so and prints its output.
pub(super) async fn warn_if_running(cluster: &Cluster, object: &Value) -> Result<()> {
    let path = cluster.path(object)?;
    if is_running(object) && cluster.objects.get(&path).await?.is_some_and(|it| is_running(&it)) {
        let service = label_of(object, NAME);
        output::warn(&format!("stopping {service}, which has not completed. Its output so far:"));
        job_output(&cluster.objects, &path).await.iter().for_each(|line| eprintln!("{line}"));
    }
    Ok(())
}
