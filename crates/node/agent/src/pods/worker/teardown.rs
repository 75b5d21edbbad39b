//! Removes containers and sandboxes. Before `kontiki down` removes them, this module also updates
//! the checkpoints, because containers may have exited since the agent stopped.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_io::atomic_file::Durability;
use kontiki_runtime::{Container, ContainerState, Error as RuntimeError, Summary, labels};

use super::WorkerDeps;
use super::checkpoint::Checkpoint;
use super::pod_containers::ContainerExt as _;
use super::termination_message::written_message;

/// Removes the containers and then the sandboxes that carry all labels of `selector`, and returns
/// them.
pub async fn remove_containers(
    deps: &WorkerDeps,
    selector: Vec<(&'static str, String)>,
) -> Result<Vec<Summary>, RuntimeError> {
    let is_sandbox =
        |it: &Summary| it.labels.get(labels::CONTAINER).is_some_and(|name| name == labels::PAUSE);
    let mut listed = deps.runtime.list(selector).await?;
    listed.sort_by_key(is_sandbox);
    for container in &listed {
        if is_sandbox(container) {
            deps.runtime.stop_sandbox(&container.id).await?;
        }
        deps.runtime.remove(&container.id).await?;
        deps.log_links.remove(&container.id, &container.labels);
    }
    Ok(listed)
}

/// Records the containers of all pods as the engine has them now.
pub async fn record_all(deps: &WorkerDeps) -> Result<(), RuntimeError> {
    let mut by_pod: BTreeMap<String, Vec<Container>> = BTreeMap::new();
    for mut summary in deps.runtime.list(deps.node.label_selector()).await? {
        let found = match deps.runtime.inspect(&summary.id).await {
            Err(RuntimeError::NotFound(_)) => continue,
            found => found?,
        };
        if let Some(uid) = summary.labels.remove(labels::POD_UID) {
            by_pod.entry(uid).or_default().push(found);
        }
    }
    for (uid, found) in by_pod {
        record_pod(deps, &uid, found).await;
    }
    Ok(())
}

async fn record_pod(deps: &WorkerDeps, uid: &str, found: Vec<Container>) {
    let node = &deps.node;
    let saved = deps.checkpoints.load(uid);
    let saved = saved.as_ref();
    let mut containers = saved.map(Checkpoint::containers).unwrap_or_default();
    let mut messages = saved.map(Checkpoint::termination_messages).unwrap_or_default();
    let existing: BTreeSet<String> = found.iter().map(|it| it.id.clone()).collect();
    for container in found {
        containers.observe(container, &existing, node.now_ms());
    }
    let interrupted = saved.into_iter().flat_map(Checkpoint::interrupted_starts);
    let interrupted: BTreeSet<&str> = interrupted.collect();
    // A container that never ran is left out of the checkpoint, so that it can still run once.
    containers.0.retain(|it| {
        let never_ran = it.state == ContainerState::Created && existing.contains(&it.id);
        !never_ran || interrupted.contains(it.id.as_str())
    });
    let exited = containers.0.iter().filter(|it| it.exit_code().is_some());
    for container in exited.filter(|it| !it.is_lost()) {
        let message = messages.entry(container.id.clone());
        message.or_insert_with(|| written_message(node, uid, container));
    }
    let start_ms = saved.and_then(|saved| saved.start_ms);
    let failure = saved.and_then(|saved| saved.failure.clone());
    let mut current = Checkpoint::new(&containers, &messages, start_ms, failure);
    current.runs = saved.map(|saved| saved.runs.clone()).unwrap_or_default();
    // The containers are removed even if this write fails, because their removal may be what frees
    // a full disk.
    if saved != Some(&current)
        && let Some(path) = deps.checkpoints.path(uid)
        && let Err(error) = current.save(path, Durability::SyncFileAndDirectory).await
    {
        tracing::warn!(%error, pod = uid, "failed to write a pod's checkpoint, so the latest exit codes of the pod are lost");
    }
}
