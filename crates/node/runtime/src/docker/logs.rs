//! Reads a container's log from the engine's files.
//!
//! The engine stores a line of more than 16 KiB as several records, and its API treats each record
//! as a line that gets a timestamp and counts for `tail`. With a terminal, the API does not even
//! show where records end. So the files are read, as a kubelet does, and the API only serves logs
//! whose file cannot be opened.

use bollard::query_parameters::LogsOptions;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};

use super::{Docker, STREAM_TIMEOUT};
use crate::logs::{Format, Log, open, read};
use crate::{LogOptions, Result};

impl Docker {
    pub(super) async fn logs_inner(&self, id: &str, options: &LogOptions) -> Result<Log> {
        let client = self.client(STREAM_TIMEOUT).await?;
        let found = self.inspect_inner(id).await?;
        let reader = match open(found.log_path.into(), Format::Docker, options).await {
            Ok(reader) => reader,
            Err(error) => {
                tracing::debug!(%error, id, "asking the engine for a container's log");
                let chunks = client.logs(id, Some(api_options(options)));
                return Ok(chunks.map_ok(|it| it.into_bytes()).err_into().boxed());
            }
        };
        // The engine reports the end of a container after it has written its last record.
        let ended = options.follow.then(|| {
            let mut exit = client.wait_container(id, None).boxed();
            async move { drop(exit.next().await) }.boxed()
        });
        Ok(read(reader, ended))
    }
}

fn api_options(options: &LogOptions) -> LogsOptions {
    let since_s = options.since_unix_ms.unwrap_or(0) / 1000;
    let tail = options.tail_lines.map(|lines| lines.to_string());
    LogsOptions {
        follow: options.follow,
        stdout: true,
        stderr: true,
        since: since_s.clamp(0, i32::MAX.into()) as i32,
        until: 0,
        timestamps: options.timestamps,
        tail: tail.unwrap_or_else(|| "all".into()),
    }
}
