//! Connects to a replica that serves, and notices when it no longer does.

use std::fmt::{self, Display};
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kontiki_base::limits::HANDSHAKE_TIMEOUT;
use kontiki_proto::cluster::replica_service_client::ReplicaServiceClient;
use kontiki_proto::cluster::{WatchReplicasRequest, WatchReplicasResponse};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};

use crate::ReplicaPicker;

/// The head start of one attempt before the next replica is tried as well. A paused replica accepts connections and never answers.
const HEAD_START: Duration = Duration::from_secs(2);
/// How late a replica's next message may be. It doubles with each connection in a row that is given up for silence, because on a
/// slow link the messages can queue behind a large transfer, which would otherwise start over for ever.
const SILENCE_GRACE: Duration = Duration::from_secs(3);
const MAX_DOUBLINGS: u32 = 4;
/// Messages after which a connection has proved that the link is fast enough.
const STEADY_MESSAGES: u32 = 3;

/// A channel to a replica that served when it was opened.
#[derive(Debug)]
pub struct Connection {
    /// `host:port` of the replica.
    pub endpoint: String,
    /// The channel that the caller's function has dialled.
    pub channel: Channel,
    /// The replica's latest list and the stream of further ones; `None` if it did not answer `WatchReplicas`.
    watch: Option<(WatchReplicasResponse, Streaming<WatchReplicasResponse>)>,
}

/// Why a replica cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// No connection could be opened, or it went silent.
    #[error("{0}")]
    Unreachable(String),
    /// The replica accepts connections but does not serve this client.
    #[error("{0}")]
    NotServing(String),
    /// The replica is of an earlier generation than the one that the given file records.
    #[error(
        "it belongs to the cluster from before a restore or recovery, so shut it down{}",
        .0.as_ref().map(|file| format!(" (to go back to it on purpose, delete {})", file.display())).unwrap_or_default()
    )]
    Superseded(Option<PathBuf>),
}

/// Every endpoint that was tried, with the reason why it failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct NoReplica(pub Vec<(String, Failure)>);

impl Display for NoReplica {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("no replica serves")?;
        self.0
            .iter()
            .try_for_each(|(endpoint, failure)| write!(out, "; {endpoint}: {failure}"))
    }
}

impl Connection {
    /// The latest list of replicas, if this replica sends any.
    pub fn replicas(&self) -> Option<&WatchReplicasResponse> {
        self.watch.as_ref().map(|(list, _)| list)
    }
}

impl ReplicaPicker {
    /// Connects to the first replica that serves. `dial` opens a channel to one `host:port`.
    pub async fn connect<E: Display, F: Future<Output = Result<Channel, E>>>(
        &self,
        dial: impl Fn(String) -> F,
    ) -> Result<Connection, NoReplica> {
        let mut candidates = self.candidates().into_iter();
        let mut attempts = FuturesUnordered::new();
        let mut failures = Vec::new();
        loop {
            if let Some(endpoint) = candidates.next() {
                attempts.push(self.attempt(endpoint.clone(), dial(endpoint)));
            }
            tokio::select! {
                outcome = attempts.next() => match outcome {
                    Some(Ok(connection)) => {
                        self.prefer(&connection.endpoint);
                        return Ok(connection);
                    }
                    Some(Err((endpoint, failure))) => {
                        self.report_failure(&endpoint);
                        failures.push((endpoint, failure));
                    }
                    None => return Err(NoReplica(failures)),
                },
                () = sleep(HEAD_START), if candidates.len() > 0 => {}
            }
        }
    }

    async fn attempt<E: Display>(
        &self,
        endpoint: String,
        dialling: impl Future<Output = Result<Channel, E>>,
    ) -> Result<Connection, (String, Failure)> {
        let attempt = async {
            let channel = dialling.await;
            let channel = channel.map_err(|error| Failure::Unreachable(format!("{error:#}")))?;
            self.verify(&endpoint, channel).await
        };
        let outcome = timeout(HANDSHAKE_TIMEOUT, attempt).await;
        let outcome = outcome.unwrap_or_else(|_| Err(silent(HANDSHAKE_TIMEOUT)));
        outcome.map_err(|failure| (endpoint, failure))
    }

    /// Asks the replica behind a channel whether it serves, and learns the members from it. The caller limits the time.
    pub async fn verify(&self, endpoint: &str, channel: Channel) -> Result<Connection, Failure> {
        let mut request = Request::new(WatchReplicasRequest {});
        if let Some(value) = &self.authorization {
            let metadata = request.metadata_mut();
            metadata.insert("authorization", value.clone());
        }
        let mut client = ReplicaServiceClient::new(channel.clone());
        let watch = match client.watch_replicas(request).await {
            Ok(response) => {
                let mut lists = response.into_inner();
                Some((self.next_list(&mut lists).await?, lists))
            }
            // An older replica or a gateway, or one that refuses the credentials. The caller's own request gets the better message.
            Err(status) if is_answer(&status) => None,
            Err(status) => return Err(not_serving(&status)),
        };
        Ok(Connection {
            endpoint: endpoint.to_owned(),
            channel,
            watch,
        })
    }

    /// Learns of changes from a connection until its replica no longer serves. Never returns if that replica sends no lists.
    pub async fn follow(&self, connection: &mut Connection) -> Failure {
        let Some((list, lists)) = &mut connection.watch else {
            return std::future::pending().await;
        };
        let mut n_messages = 0_u32;
        let failure = loop {
            let n_doublings = self.n_silent.load(Ordering::Relaxed).min(MAX_DOUBLINGS);
            let interval = Duration::from_millis(list.interval_ms.into());
            let patience = interval + SILENCE_GRACE * (1 << n_doublings);
            match timeout(patience, self.next_list(lists)).await {
                Ok(Ok(next)) => *list = next,
                Ok(Err(failure)) => break failure,
                Err(_) => {
                    self.n_silent.store(n_doublings + 1, Ordering::Relaxed);
                    break silent(patience);
                }
            }
            n_messages = n_messages.saturating_add(1);
            if n_messages == STEADY_MESSAGES {
                self.n_silent.store(0, Ordering::Relaxed);
            }
        };
        self.report_failure(&connection.endpoint);
        failure
    }

    async fn next_list(
        &self,
        lists: &mut Streaming<WatchReplicasResponse>,
    ) -> Result<WatchReplicasResponse, Failure> {
        let list = lists.message().await.map_err(|it| not_serving(&it))?;
        let list = list.ok_or_else(|| Failure::NotServing("it has closed the stream".into()))?;
        self.accept(&list)?;
        Ok(list)
    }
}

fn is_answer(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unimplemented | Code::Unauthenticated | Code::PermissionDenied
    )
}

fn silent(waited: Duration) -> Failure {
    Failure::Unreachable(format!("no answer within {waited:?}"))
}

fn not_serving(status: &Status) -> Failure {
    Failure::NotServing(match std::error::Error::source(status) {
        Some(cause) => describe(cause),
        None if status.message().is_empty() => status.code().description().to_owned(),
        None => status.message().to_owned(),
    })
}

/// The root cause of an error. tonic's own text is only "transport error".
pub fn describe(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |cause| cause.source());
    causes
        .last()
        .map_or_else(|| error.to_string(), ToString::to_string)
}
