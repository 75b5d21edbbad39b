//! Keeps the last output of a process from being lost when the client reads slowly.
//!
//! While a process runs, a slow client just slows it down. Once the process has ended, runtimes
//! stop waiting: Docker discards the output that it cannot deliver within two seconds, and still
//! reports success. This module therefore reads the remaining output into memory when the process
//! ends.

use std::collections::VecDeque;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use kontiki_base::task::{TaskKind, spawn};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::{Output, Result};

/// The maximum amount of buffered output. It is twice the largest default send buffer of a TCP
/// socket, which is more than a runtime can have pending.
const MAX_BYTES: usize = 8 << 20;
const EXIT_POLL: Duration = Duration::from_millis(100);

type Chunks = BoxStream<'static, Result<Output>>;

/// Forwards `output`, and starts to buffer it once `ended` has completed. `ended` is only polled
/// after the consumer has fallen behind for the first time.
pub(crate) fn after(
    ended: impl Future<Output = ()> + Send + 'static,
    mut output: Chunks,
) -> Chunks {
    let (sender, receiver) = mpsc::channel(1);
    spawn(TaskKind::Request, async move {
        let mut ended = std::pin::pin!(ended);
        let mut queue = VecDeque::new();
        let mut n_bytes = 0;
        let mut is_open = true;
        let mut was_behind = false;
        let mut has_ended = false;
        while is_open || !queue.is_empty() {
            was_behind |= !queue.is_empty() && sender.capacity() == 0;
            let has_room = queue.is_empty() || has_ended && n_bytes < MAX_BYTES;
            tokio::select! {
                () = sender.closed() => return,
                () = &mut ended, if was_behind && !has_ended => has_ended = true,
                Ok(permit) = sender.reserve(), if !queue.is_empty() => {
                    if let Some(chunk) = queue.pop_front() {
                        n_bytes -= size(&chunk);
                        permit.send(chunk);
                    }
                }
                chunk = output.next(), if is_open && has_room => match chunk {
                    Some(chunk) => {
                        n_bytes += size(&chunk);
                        queue.push_back(if queue.is_empty() { chunk } else { chunk.map(compact) });
                    }
                    None => is_open = false,
                },
            }
        }
    });
    ReceiverStream::new(receiver).boxed()
}

fn size(chunk: &Result<Output>) -> usize {
    let content = chunk.as_ref().map_or(0, |(Output::Stdout(it) | Output::Stderr(it))| it.len());
    content + size_of_val(chunk)
}

/// Copies a chunk into an allocation of its own. Otherwise even a short chunk would keep the whole
/// read buffer in memory.
fn compact(chunk: Output) -> Output {
    match chunk {
        Output::Stdout(bytes) => Output::Stdout(Bytes::copy_from_slice(&bytes)),
        Output::Stderr(bytes) => Output::Stderr(Bytes::copy_from_slice(&bytes)),
    }
}

/// Completes when the process `pid` has ended. This polls `/proc`, because runtimes report the exit
/// too late to save the output.
pub(crate) async fn process_exit(pid: u32) {
    let entry = format!("/proc/{pid}");
    while Path::new(&entry).exists() {
        tokio::time::sleep(EXIT_POLL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn output_is_read_ahead_only_after_the_end_and_within_the_limit() {
        let chunk = |number| Ok(Output::Stdout(vec![number; 1 << 20].into()));
        let (runtime, output) = mpsc::channel(20);
        (0..20).for_each(|number| runtime.try_send(chunk(number)).unwrap());
        let output = after(tokio::time::sleep(EXIT_POLL * 3), ReceiverStream::new(output).boxed());
        for n_read in [2, 9] {
            tokio::time::sleep(EXIT_POLL * 2).await;
            assert_eq!(runtime.capacity(), n_read);
        }
        drop(runtime);
        assert!(output.collect::<Vec<_>>().await.into_iter().eq((0..20).map(chunk)));
    }
}
