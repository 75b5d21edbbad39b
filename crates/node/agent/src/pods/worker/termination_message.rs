//! Termination messages: what containers leave in a file, or at the end of their log, for the pod's
//! status.

use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::Path;

use k8s_openapi::api::core::v1::Pod;
use kontiki_agent_core::node::NodeInfo;
use kontiki_agent_core::pod::PodExt as _;
use kontiki_runtime::{Container, LogOptions};

use super::Worker;
use super::pod_containers::ContainerExt as _;
use crate::containers::spec;

const MESSAGE_BYTES: usize = 4096;
/// The maximum total size of a pod's termination messages.
const POD_MESSAGES_BYTES: usize = 12 * 1024;
/// The number of log lines that replace a missing termination message.
const LAST_LINES: i64 = 80;
/// The maximum size of those log lines.
const LAST_LINES_BYTES: usize = 2048;

impl Worker {
    pub(super) async fn read_termination_message(&self, found: &Container) -> String {
        let name = found.container();
        let Some(spec) = self.pod.any_container(name) else {
            return String::new();
        };
        let n_containers = self.pod.init_containers().len()
            + self.pod.spec().containers.len()
            + self.pod.spec().ephemeral_containers.as_ref().map_or(0, Vec::len);
        let max_bytes = POD_MESSAGES_BYTES / n_containers.max(1);
        let environment = &self.deps.environment;
        let n_bytes = MESSAGE_BYTES.min(max_bytes);
        let Some(message) =
            environment.termination_message(&self.pod, name, found.attempt(), n_bytes)
        else {
            return String::new();
        };
        let policy = spec.termination_message_policy.as_deref();
        let failed = found.exit_code() != Some(0);
        if message.is_empty() && failed && policy == Some("FallbackToLogsOnError") {
            return self.last_lines(&found.id, LAST_LINES_BYTES.min(max_bytes)).await;
        }
        String::from_utf8_lossy(&message).into_owned()
    }

    async fn last_lines(&self, id: &str, max_bytes: usize) -> String {
        use futures::StreamExt as _;
        let options = LogOptions { tail_lines: Some(LAST_LINES), ..LogOptions::default() };
        let Ok(mut lines) = self.deps.runtime.logs(id, &options).await else {
            return String::new();
        };
        let mut buffer = Vec::new();
        while let Some(Ok(chunk)) = lines.next().await {
            buffer.extend_from_slice(&chunk);
            // Lines can have any length, so limit the bytes too.
            let superfluous = buffer.len().saturating_sub(max_bytes);
            buffer.drain(..superfluous);
        }
        String::from_utf8_lossy(&buffer).into_owned()
    }
}

/// The message in a container's file, for when the pod's spec is not known.
pub(super) fn written_message(node: &NodeInfo, pod_uid: &str, found: &Container) -> String {
    let mut pod = Pod::default();
    pod.metadata.uid = Some(pod_uid.to_owned());
    let file = spec::message_file(node, &pod, found.container(), found.attempt());
    String::from_utf8_lossy(&read_message(&file, MESSAGE_BYTES).unwrap_or_default()).into_owned()
}

/// Reads a message, which a container may write in any size. Like a kubelet, this keeps the file's
/// last [`MESSAGE_BYTES`], and of those the first `max_bytes`.
pub(super) fn read_message(file: &Path, max_bytes: usize) -> std::io::Result<Vec<u8>> {
    let mut message = Vec::new();
    let mut file = std::fs::File::open(file)?;
    let start = file.metadata()?.len().saturating_sub(MESSAGE_BYTES as u64);
    file.seek(SeekFrom::Start(start))?;
    file.take(max_bytes as u64).read_to_end(&mut message)?;
    Ok(message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TempDir;

    #[test]
    fn long_message_keeps_its_end() {
        let dir = TempDir::new();
        let file = dir.join("message");
        std::fs::write(&file, "x".repeat(2 * MESSAGE_BYTES) + "the cause").unwrap();
        let message = read_message(&file, MESSAGE_BYTES).unwrap();
        assert!(message.len() == MESSAGE_BYTES && message.ends_with(b"the cause"));
    }
}
