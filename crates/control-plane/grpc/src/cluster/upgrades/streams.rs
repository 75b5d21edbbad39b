//! The streams over which agents and gateways wait for the requests of an upgrade: at most one for
//! each, with one request at a time.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_proto::cluster::{Process, ProcessReach, ProcessRequest, ProcessResponse, ProcessRole};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;

/// A process that takes longer to answer loses its stream. This is more than any caller waits.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(90);

type Key = (ProcessRole, String);
type Call = (Box<ProcessRequest>, oneshot::Sender<ProcessResponse>);
type Responses = BoxStream<'static, Result<ProcessResponse, tonic::Status>>;

struct Entry {
    calls: mpsc::Sender<Call>,
    opened: Instant,
}

#[derive(Default)]
pub(super) struct Streams(Mutex<HashMap<Key, Entry>>);

impl Streams {
    /// Returns the stream of requests for a process. The stream ends when `end` completes, when
    /// `responses` ends, or when the process opens another stream.
    pub fn open(
        self: &Arc<Self>,
        key: Key,
        responses: Responses,
        end: impl Future<Output = ()> + Send + 'static,
    ) -> BoxStream<'static, ProcessRequest> {
        let (calls, waiting) = mpsc::channel(1);
        let (requests, outgoing) = mpsc::channel(1);
        self.0.lock().insert(key.clone(), Entry { calls, opened: Instant::now() });
        let streams = Arc::clone(self);
        spawn(TaskKind::Session, async move {
            tokio::select! {
                _ = relay(waiting, requests, responses) => {}
                () = end => {}
            }
            let mut entries = streams.0.lock();
            if entries.get(&key).is_some_and(|entry| entry.calls.is_closed()) {
                entries.remove(&key);
            }
        });
        ReceiverStream::new(outgoing).map(|request| *request).boxed()
    }

    pub fn list(&self) -> Vec<Process> {
        let process = |((role, name), entry): (&Key, &Entry)| Process {
            role: (*role).into(),
            name: name.clone(),
            replica_id: 0,
            reach: ProcessReach::Connected.into(),
            connected_ms: entry.opened.elapsed().as_millis() as u64,
        };
        self.0.lock().iter().map(process).collect()
    }

    /// Returns `None` if the process has no stream here, or loses it.
    pub async fn call(&self, key: Key, request: ProcessRequest) -> Option<ProcessResponse> {
        let calls = self.0.lock().get(&key)?.calls.clone();
        let (respond, response) = oneshot::channel();
        calls.send((Box::new(request), respond)).await.ok()?;
        drop(calls);
        response.await.ok()
    }
}

async fn relay(
    mut calls: mpsc::Receiver<Call>,
    requests: mpsc::Sender<Box<ProcessRequest>>,
    mut responses: Responses,
) -> Option<()> {
    loop {
        let (request, respond) = tokio::select! {
            call = calls.recv() => call?,
            // The stream has ended, or the process has sent a response without a request.
            _ = responses.next() => return None,
        };
        if respond.is_closed() {
            continue;
        }
        let exchange = async {
            requests.send(request).await.ok()?;
            responses.next().await?.ok()
        };
        let _ = respond.send(timeout(RESPONSE_TIMEOUT, exchange).await.ok()??);
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    #[tokio::test]
    async fn newer_stream_replaces_the_older_and_is_forgotten_at_its_end() {
        let streams = Arc::new(Streams::default());
        let key = (ProcessRole::Node, "a".to_owned());
        let mut older = streams.open(key.clone(), futures::stream::pending().boxed(), pending());
        let (respond, responses) = mpsc::channel(1);
        let mut newer =
            streams.open(key.clone(), ReceiverStream::new(responses).boxed(), pending());
        assert_eq!(older.next().await, None);

        let process = async {
            let note = newer.next().await.unwrap().user;
            respond.send(Ok(ProcessResponse { note, ..ProcessResponse::default() })).await.unwrap();
        };
        let request = ProcessRequest { user: "anna".into(), action: None };
        let (response, ()) = tokio::join!(streams.call(key.clone(), request.clone()), process);
        assert_eq!(response.unwrap().note, "anna");

        drop(respond);
        assert_eq!(newer.next().await, None);
        assert_eq!(streams.call(key, request).await, None);
        assert_eq!(streams.list(), []);
    }
}
