//! Frees what a pod that is over still holds on its node. Its object may stay for days.
//!
//! As with a kubelet, every such pod loses its volumes, and keeps its containers for their logs. An evicted pod also loses its
//! containers, because their files may be what it was evicted for.

use kontiki_runtime::Error as RuntimeError;

use super::Worker;
use super::instances::Instances;
use super::status::is_evicted;
use crate::pod::{PodExt as _, folder};

impl Worker {
    /// Does so once, when the final status is reported and nothing runs any more.
    pub(super) async fn reclaim(&mut self) -> Result<(), RuntimeError> {
        if !self.memory.was_final || self.is_reclaimed {
            return Ok(());
        }
        let reclaimed = if is_evicted(&self.last) {
            self.remove_evicted().await
        } else {
            self.remove_volumes()
        };
        // Also after a failure: the node must be able to evict further pods.
        self.mailbox.note_settled();
        self.is_reclaimed = reclaimed.is_ok();
        reclaimed
    }

    async fn remove_evicted(&mut self) -> Result<(), RuntimeError> {
        self.memory.keeps_status = true;
        self.remove_all().await?;
        self.instances = Instances::default();
        Ok(())
    }

    fn remove_volumes(&self) -> Result<(), RuntimeError> {
        if !self.node.writes_files {
            return Ok(());
        }
        let pod_dir = self.node.pod_dir(self.pod.uid());
        let mut folders = [folder::SUB_PATHS, folder::VOLUMES].into_iter();
        let removed = folders.try_for_each(|name| folder::remove(&pod_dir.join(name)));
        removed.map_err(|why| RuntimeError::Refused(format!("volumes cannot be removed: {why}")))
    }
}
