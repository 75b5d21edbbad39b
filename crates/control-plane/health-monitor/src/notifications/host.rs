//! Gives the notifier access to the store and to the logs of containers.

use std::time::Duration;

use futures::TryStreamExt as _;
use kontiki_apiserver::server_context;
use kontiki_apiserver::{ApiServer, LogOptions, Target};
use kontiki_base::clock::SystemClock;
use kontiki_base::resources::PODS;
use kontiki_base::status::Status;
use kontiki_findings::Finding;
use kontiki_notifier::{Host, LOG_LINES, Record};
use kontiki_replication::{Fenced, ReplicatedStore as _, SharedReplica};
use tokio::time::timeout;

use super::records;

const QUORUM_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a notification waits for a container's log. The limit is short, because the container's
/// node may be what has failed.
const LOG_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_LOG_BYTES: usize = 64 * 1024;

pub(super) struct Leader<'a> {
    pub(super) store: Fenced<SharedReplica>,
    pub(super) api: &'a ApiServer,
}

impl Host for Leader<'_> {
    fn now_unix_ms(&self) -> u64 {
        SystemClock::shared().unix_ms()
    }

    async fn save(&self, record: &Record) -> bool {
        let read_at = records::SENT.revision(&self.store.store().snapshot());
        let written = records::SENT.write(&self.store, read_at, record).await;
        written.unwrap_or_else(|error| {
            tracing::debug!(%error, "failed to record which notifications were sent");
            false
        })
    }

    async fn has_quorum(&self) -> bool {
        matches!(timeout(QUORUM_TIMEOUT, self.store.read_barrier()).await, Ok(Ok(())))
    }

    async fn log(&self, finding: &Finding) -> Option<String> {
        let (pod, container) = finding.log_source.as_ref()?;
        let target =
            Target::object(kontiki_kinds::by_resource(PODS)?, &finding.object.namespace, pod);
        let reading = async {
            // Prefer the log of the previous run. A container that has just restarted has not
            // logged its failure yet.
            match self.read_log(&target, container, true).await {
                Ok(log) if !log.is_empty() => Ok(log),
                _ => self.read_log(&target, container, false).await,
            }
        };
        let failed = |error: &Status| tracing::debug!(%error, "failed to read a container's log");
        timeout(LOG_TIMEOUT, reading).await.ok()?.inspect_err(failed).ok()
    }
}

impl Leader<'_> {
    async fn read_log(
        &self,
        target: &Target,
        container: &str,
        previous: bool,
    ) -> Result<String, Status> {
        let options = LogOptions {
            container: Some(container.to_owned()),
            previous,
            tail_lines: Some(LOG_LINES as i64),
            limit_bytes: Some(MAX_LOG_BYTES as i64),
            ..LogOptions::default()
        };
        let mut chunks = self.api.logs(&server_context(), target, options).await?;
        let mut log = Vec::new();
        while log.len() < MAX_LOG_BYTES
            && let Some(chunk) = chunks.try_next().await?
        {
            log.extend_from_slice(&chunk);
        }
        Ok(String::from_utf8_lossy(&log).into_owned())
    }
}
