//! Finds and changes the internal records of projects.

use std::sync::Arc;

use kontiki_base::resources::NAMESPACES;
use kontiki_base::status::{Reason, Status};
use kontiki_replication::{IfUndecodable, Record, ReplicatedStore};
use kontiki_state::Snapshot;
use kontiki_state::command::CONFIGURATION;

use crate::project::Project;

/// The start of the name of each record, which goes on with `NAMESPACE/PROJECT`.
const PREFIX: &str = "releases/";

/// An undecodable record is set aside, because it must not keep a project from being deployed.
fn named(name: String) -> Record<Project> {
    Record::named(name, IfUndecodable::SetAside)
}

pub(crate) fn record(namespace: &str, project: &str) -> Record<Project> {
    named(format!("{PREFIX}{namespace}/{project}"))
}

/// The projects of one namespace or of all, including those that are [`is_orphaned`].
pub(crate) fn list(snapshot: &Snapshot, namespace: Option<&str>) -> Vec<Arc<Project>> {
    read_all(snapshot, namespace).into_iter().flatten().collect()
}

/// Like [`list`], with `None` for each record that cannot be decoded.
pub(crate) fn read_all(snapshot: &Snapshot, namespace: Option<&str>) -> Vec<Option<Arc<Project>>> {
    let prefix = namespace.map_or(PREFIX.to_owned(), |namespace| format!("{PREFIX}{namespace}/"));
    let stored = snapshot.list(CONFIGURATION, None, Some(("", &prefix)));
    stored
        .take_while(|it| it.key.name.starts_with(&prefix))
        .map(|it| named(it.key.name.to_string()).read_or_log(snapshot))
        .collect()
}

pub(crate) fn find(snapshot: &Snapshot, namespace: &str, name: &str) -> Option<Arc<Project>> {
    record(namespace, name).read_or_log(snapshot).filter(|it| !is_orphaned(snapshot, it))
}

fn namespace_uid(snapshot: &Snapshot, namespace: &str) -> Option<String> {
    snapshot.find(NAMESPACES, "", namespace).map(|it| it.header.uid.to_string())
}

/// Whether the project's namespace has been deleted. The users of a new namespace with the same
/// name must not see the old releases.
pub(crate) fn is_orphaned(snapshot: &Snapshot, project: &Project) -> bool {
    if project.namespace_uid.is_empty() {
        return project.lock.is_none();
    }
    namespace_uid(snapshot, &project.namespace).as_ref() != Some(&project.namespace_uid)
}

/// Changes a project, which starts empty if it has no record. `change` is called again after a
/// conflict. If it fails, nothing is written.
pub(crate) async fn update<T>(
    store: &dyn ReplicatedStore,
    (namespace, name): (&str, &str),
    mut change: impl FnMut(&mut Project) -> Result<T, Status>,
) -> Result<T, Status> {
    let mut result = Err(Status::internal("the project was not read"));
    let plan = |snapshot: &Snapshot, stored: Option<Project>| {
        let mut project = stored.clone().unwrap_or_default();
        // The lock stays, because a rollback may have deleted the namespace that its release made.
        if is_orphaned(snapshot, &project) {
            project.forget_finished();
        }
        namespace.clone_into(&mut project.namespace);
        name.clone_into(&mut project.name);
        project.namespace_uid = namespace_uid(snapshot, namespace).unwrap_or_default();
        result = change(&mut project);
        if result.is_err() {
            return stored;
        }
        (!project.is_empty()).then_some(project)
    };
    record(namespace, name).update(store, plan).await.map_err(unavailable)?;
    result
}

pub(crate) fn unavailable(cause: impl std::fmt::Display) -> Status {
    Status::new(Reason::ServiceUnavailable, format!("the releases are not available: {cause}"))
}
