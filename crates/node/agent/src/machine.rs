//! Reads the state of the node's machine for the Node's status and for the HTTP API. This is a
//! trait, so that hollow nodes can simulate it.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use kontiki_agent_core::node_pressure::{self, NodePressure};
use kontiki_agent_stats::StatsSampler;
use kontiki_agent_stats::disks::VolumeUsage;
use kontiki_agent_volumes::{VolumeManager, local_path};
use kontiki_runtime::Runtime;
use serde_json::Value;
use tokio::process::Command;
use tonic::Status;

/// How long to wait for systemd to say whether the machine is shutting down.
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(10);

pub trait Machine: Send + Sync {
    /// Updates and returns the conditions `MemoryPressure` and `DiskPressure`.
    fn pressure(&self) -> (bool, bool);
    fn is_shutting_down(&self) -> BoxFuture<'_, bool>;
    /// The Node's `status.volumesInUse`.
    fn volumes_in_use(&self) -> BTreeSet<String>;
    fn volume_usage(&self) -> BoxFuture<'_, kontiki_runtime::Result<Vec<VolumeUsage>>>;
    /// The response to `GET /volumes`.
    fn local_volumes<'a>(&'a self, query: &'a str) -> BoxFuture<'a, io::Result<Value>>;
    /// Serves a call from the control plane to the built-in provisioner of local volumes.
    fn call_local_path<'a>(
        &'a self,
        method: &'a str,
        request: Value,
    ) -> BoxFuture<'a, Result<Value, Status>>;
}

/// The machine on which the agent runs.
pub struct LocalMachine {
    pub runtime: Arc<dyn Runtime>,
    pub pressure: Arc<NodePressure>,
    pub sampler: Arc<StatsSampler>,
    pub volumes: Arc<VolumeManager>,
}

impl Machine for LocalMachine {
    fn pressure(&self) -> (bool, bool) {
        node_pressure::check(&self.volumes.node, &self.pressure)
    }

    fn is_shutting_down(&self) -> BoxFuture<'_, bool> {
        Box::pin(async {
            let output =
                Command::new("systemctl").arg("is-system-running").kill_on_drop(true).output();
            let output = tokio::time::timeout(SYSTEMCTL_TIMEOUT, output).await;
            matches!(output, Ok(Ok(answer)) if answer.stdout.trim_ascii() == b"stopping")
        })
    }

    fn volumes_in_use(&self) -> BTreeSet<String> {
        self.volumes.csi.in_use(&self.volumes.node)
    }

    fn volume_usage(&self) -> BoxFuture<'_, kontiki_runtime::Result<Vec<VolumeUsage>>> {
        Box::pin(self.sampler.disks.volumes(&*self.runtime, &self.volumes))
    }

    fn local_volumes<'a>(&'a self, query: &'a str) -> BoxFuture<'a, io::Result<Value>> {
        Box::pin(local_path::list(&self.volumes, self.pressure.engine_dir(), query))
    }

    fn call_local_path<'a>(
        &'a self,
        method: &'a str,
        request: Value,
    ) -> BoxFuture<'a, Result<Value, Status>> {
        Box::pin(async move { self.volumes.call_local_path(method, &request).await })
    }
}
