//! Pulls an image, and gives up when the pull stops making progress.
//!
//! The engine itself waits for a silent registry for ever. It cancels a download once no client is
//! waiting for it, so dropping the progress stream frees the download's slot, and the next pull
//! starts on a new connection.

use std::collections::BTreeMap;
use std::time::Duration;

use bollard::models::CreateImageInfo;
use futures::{Stream, TryStreamExt as _};
use tokio::time::Instant;

use crate::{Error, Result};

/// How long a pull may wait for its registry without receiving anything, unless configured
/// otherwise.
pub const DEFAULT_PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout is this many times as long while a pull only waits for the engine, which unpacks a
/// layer or has queued the download behind others (`max-concurrent-downloads`).
const ENGINE_FACTOR: u32 = 30;

/// The last status and byte count of each layer, and of the pull as a whole.
#[derive(Default)]
struct Progress(BTreeMap<String, (String, Option<i64>)>);

impl Progress {
    /// Records a message, and returns whether it shows progress. With the containerd image store,
    /// the engine repeats the state of each layer ten times a second, whether it has changed or
    /// not.
    fn update(&mut self, message: CreateImageInfo) -> bool {
        let bytes = message.progress_detail.and_then(|detail| detail.current);
        let state = (message.status.unwrap_or_default(), bytes);
        let previous = self.0.insert(message.id.unwrap_or_default(), state.clone());
        previous != Some(state)
    }

    fn waits_for_engine(&self) -> bool {
        let any = |statuses: &[&str]| {
            self.0.values().any(|(status, _)| statuses.contains(&status.as_str()))
        };
        let is_downloading = any(&["Pulling fs layer", "Downloading"]);
        any(&["Extracting"]) || (any(&["Waiting"]) && !is_downloading)
    }
}

/// Reads the progress of a pull to its end. The errors of a pull arrive in that stream.
pub async fn follow(
    messages: impl Stream<Item = Result<CreateImageInfo>>,
    timeout: Duration,
) -> Result<()> {
    let mut messages = std::pin::pin!(messages);
    let mut progress = Progress::default();
    let mut last_progress = Instant::now();
    loop {
        let limit = if progress.waits_for_engine() {
            timeout.saturating_mul(ENGINE_FACTOR)
        } else {
            timeout
        };
        let left = limit.saturating_sub(last_progress.elapsed());
        let next = tokio::time::timeout(left, messages.try_next()).await;
        let message = next.map_err(|_| Error::Stalled(limit))?;
        let Some(message) = message? else {
            return Ok(());
        };
        if progress.update(message) {
            last_progress = Instant::now();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt as _;
    use serde_json::json;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// A pull whose messages arrive after pauses, given in seconds.
    async fn pull(script: Vec<(u64, &str, &str, i64)>) -> Result<()> {
        let messages = futures::stream::iter(script).then(async |(pause, id, status, bytes)| {
            tokio::time::sleep(Duration::from_secs(pause)).await;
            let message = json!({"id": id, "status": status, "progressDetail": {"current": bytes}});
            Ok(serde_json::from_value(message).unwrap())
        });
        follow(messages, TIMEOUT).await
    }

    #[tokio::test(start_paused = true)]
    async fn slow_pull_is_not_given_up() {
        let slow = (1..1000).map(|bytes| (50, "a", "Downloading", bytes));
        assert_eq!(pull(slow.collect()).await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn silent_or_repetitive_pull_is_given_up() {
        let silent = vec![(61, "", "Pulling from app", 0)];
        let halfway =
            vec![(0, "b", "Waiting", 0), (0, "a", "Downloading", 10), (61, "a", "Downloading", 11)];
        let repetitive = [(1, "a", "Downloading", 10), (1, "b", "Downloading", 20)].repeat(40);
        for script in [silent, halfway, repetitive] {
            assert_eq!(pull(script).await, Err(Error::Stalled(TIMEOUT)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn queued_or_unpacking_layer_gets_more_time() {
        for status in ["Waiting", "Extracting"] {
            let script = |pause| vec![(0, "a", status, 0), (pause, "a", "Pull complete", 0)];
            assert_eq!(pull(script(1000)).await, Ok(()));
            let stalled = Error::Stalled(TIMEOUT * ENGINE_FACTOR);
            assert_eq!(pull(script(2000)).await, Err(stalled));
        }
    }
}
