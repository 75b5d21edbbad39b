//! Removes orphans. An orphan is a container or sandbox that exists in containerd, but is unknown
//! to containerd's CRI plugin.
//!
//! An orphan is left behind if the plugin cannot undo a failed start, or cannot load a container on
//! a full disk. The plugin then lets a new container take the orphan's name. With two containers of
//! the same name, containerd fails at its next start.

use std::collections::BTreeMap;

use super::messages::Id;
use super::native_messages::{
    DELETE_CONTAINER, DELETE_TASK, LIST_CONTAINERS, ListContainersRequest, ListContainersResponse,
    WAIT_PROCESS,
};
use super::{CALL_TIMEOUT, Cri, if_found};
use crate::{Result, labels};

const BELONGS_TO_CRI: &str = r#"labels."io.cri-containerd.kind""#;
/// The labels whose values make up the name of a container or sandbox in containerd.
const NAME_LABELS: [&str; 5] =
    [labels::POD_UID, labels::POD_NAME, labels::POD_NAMESPACE, labels::CONTAINER, labels::ATTEMPT];

impl Cri {
    /// Removes the orphans that have the same name as a container or sandbox with these `labels`.
    pub(super) async fn remove_orphans(&self, labels: &BTreeMap<String, String>) -> Result<()> {
        let condition = |name: &&str| Some(format!(",labels.{name:?}=={:?}", labels.get(*name)?));
        // If a label is missing, another CRI client has created the sandbox, so leave it alone.
        let Some(has_name) = NAME_LABELS.iter().map(condition).collect::<Option<String>>() else {
            return Ok(());
        };
        let request =
            ListContainersRequest { filters: vec![format!("{BELONGS_TO_CRI}{has_name}")] };
        let found: ListContainersResponse =
            self.unary(LIST_CONTAINERS, request, CALL_TIMEOUT).await?;
        for id in found.containers.into_iter().map(|it| it.id) {
            if if_found(self.status(&id).await)?.is_some() {
                continue;
            }
            tracing::info!(id, "removing a container that containerd has lost track of");
            // Only log this error, so that a broken shim process does not keep the pod from
            // starting.
            if let Err(error) = if_found(self.delete_task(&id).await) {
                tracing::warn!(%error, id, "failed to stop an orphaned container");
            }
            if_found(self.unary::<_, ()>(DELETE_CONTAINER, Id { id }, CALL_TIMEOUT).await)?;
        }
        Ok(())
    }

    pub(super) async fn delete_task(&self, id: &str) -> Result<()> {
        self.kill_inner(id, "SIGKILL").await?;
        self.unary::<_, ()>(WAIT_PROCESS, Id { id: id.into() }, CALL_TIMEOUT).await?;
        self.unary(DELETE_TASK, Id { id: id.into() }, CALL_TIMEOUT).await
    }
}
