//! Termination messages: what containers leave in a file, or at the end of their log, for the pod's status.

use std::io::Read as _;
use std::path::Path;

use kontiki_runtime::{Container, LogOptions};

use super::Worker;
use super::instances::Instance as _;
use crate::pod::{PodExt as _, container};

/// Bytes of a termination message.
const MESSAGE_BYTES: usize = 4096;
/// Bytes of the messages of all of a pod's containers.
const POD_MESSAGES_BYTES: usize = 12 * 1024;
/// The number of log lines that replace a missing termination message.
const LAST_LINES: i64 = 80;
/// Bytes of them.
const LAST_LINES_BYTES: usize = 2048;

impl Worker {
    /// Reads the termination message of a container, according to its policy.
    pub(super) async fn read_termination_message(&self, found: &Container) -> String {
        let name = found.container();
        let spec = self.pod.any_container(name);
        let Some(spec) = spec.filter(|_| self.node.writes_files) else {
            return String::new();
        };
        let file = container::message_file(&self.node, &self.pod, name, found.attempt());
        let n_containers = self.pod.inits().len() + self.pod.spec().containers.len();
        let room = POD_MESSAGES_BYTES / n_containers.max(1);
        let message = first_bytes(&file, MESSAGE_BYTES.min(room)).unwrap_or_default();
        let policy = spec.termination_message_policy.as_deref();
        let failed = found.exit_code() != Some(0);
        if message.is_empty() && failed && policy == Some("FallbackToLogsOnError") {
            return self.last_lines(&found.id, LAST_LINES_BYTES.min(room)).await;
        }
        String::from_utf8_lossy(&message).into_owned()
    }

    async fn last_lines(&self, id: &str, room: usize) -> String {
        use futures::StreamExt as _;
        let options = LogOptions {
            tail_lines: Some(LAST_LINES),
            ..LogOptions::default()
        };
        let Ok(mut lines) = self.node.runtime.logs(id, &options).await else {
            return String::new();
        };
        let mut kept = Vec::new();
        while let Some(Ok(chunk)) = lines.next().await {
            kept.extend_from_slice(&chunk);
            // Lines can have any length, so limit the bytes too.
            let superfluous = kept.len().saturating_sub(room);
            kept.drain(..superfluous);
        }
        String::from_utf8_lossy(&kept).into_owned()
    }
}

/// Reads the beginning of a file. A container may write termination messages of any size.
fn first_bytes(file: &Path, room: usize) -> std::io::Result<Vec<u8>> {
    let mut message = Vec::new();
    let file = std::fs::File::open(file)?;
    file.take(room as u64).read_to_end(&mut message)?;
    Ok(message)
}
