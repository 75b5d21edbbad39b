//! Connects to a replica that serves, and notices when it no longer does.

use std::fmt::{self, Display};
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kontiki_base::limits::HANDSHAKE_TIMEOUT;
use kontiki_internal_proto::cluster::WatchReplicasRequest;
use kontiki_internal_proto::cluster::replica_service_client::ReplicaServiceClient;
use kontiki_internal_proto::v1::cluster::watch_request_to_v1;
use kontiki_proto::cluster::WatchReplicasResponse;
use kontiki_proto::cluster::replica_service_client::ReplicaServiceClient as V1Client;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};

use crate::{ReplicaPicker, SessionActivity};

/// How long an attempt runs before the next replica is tried in parallel. A paused replica accepts
/// connections but never answers.
const HEAD_START: Duration = Duration::from_secs(2);
/// How late a replica's next message may be. It doubles with each consecutive connection that times
/// out, because on a slow link the messages can queue behind a large transfer, which would
/// otherwise restart forever.
const SILENCE_GRACE: Duration = Duration::from_secs(3);
const MAX_DOUBLINGS: u32 = 4;
/// After this many messages the link counts as fast enough, and the grace period is reset.
const STEADY_MESSAGES: u32 = 3;

/// A channel to a replica that was serving when the channel was opened.
#[derive(Debug)]
pub struct Connection {
    /// `host:port` of the replica.
    pub endpoint: String,
    pub channel: Channel,
    /// A client that opens a session on the channel must record its messages here, because they
    /// replace the keep-alives.
    pub activity: SessionActivity,
    /// The replica's latest list and the stream of further ones; `None` if it did not answer
    /// `WatchReplicas`.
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
        "that replica is from before a restore or recovery, and still belongs to the old \
         cluster. Shut the replica down{}",
        .0.as_ref().map(|file| format!(" (to return to the old cluster on purpose, delete {})", file.display())).unwrap_or_default()
    )]
    Superseded(Option<PathBuf>),
}

/// Every endpoint that was tried, with the reason for its failure.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct NoReplica(pub Vec<(String, Failure)>);

impl Display for NoReplica {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("no replica serves")?;
        self.0.iter().try_for_each(|(endpoint, failure)| write!(out, "; {endpoint}: {failure}"))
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
        dialing: impl Future<Output = Result<Channel, E>>,
    ) -> Result<Connection, (String, Failure)> {
        let attempt = async {
            let channel =
                dialing.await.map_err(|error| Failure::Unreachable(format!("{error:#}")))?;
            self.verify(&endpoint, channel).await
        };
        let outcome = timeout(HANDSHAKE_TIMEOUT, attempt)
            .await
            .unwrap_or_else(|_| Err(timed_out(HANDSHAKE_TIMEOUT)));
        outcome.map_err(|failure| (endpoint, failure))
    }

    /// Checks that the replica behind a channel is serving, and fetches the members from it. The
    /// caller must apply a time-out.
    pub async fn verify(&self, endpoint: &str, channel: Channel) -> Result<Connection, Failure> {
        let mut client = ReplicaServiceClient::new(channel.clone());
        let opened = match client.watch_replicas(self.watch_request()).await {
            Err(status) if status.code() == Code::Unimplemented => {
                let mut client = V1Client::new(channel.clone());
                client.watch_replicas(watch_request_to_v1(self.watch_request())).await
            }
            opened => opened,
        };
        let watch = match opened {
            Ok(response) => {
                let mut lists = response.into_inner();
                Some((self.next_list(&mut lists).await?, lists))
            }
            // An older replica or a gateway, or one that refuses the credentials. The caller's own
            // request gets the better message.
            Err(status) if proves_reachable(&status) => None,
            Err(status) => return Err(not_serving(&status)),
        };
        Ok(Connection {
            endpoint: endpoint.to_owned(),
            channel,
            activity: SessionActivity::default(),
            watch,
        })
    }

    fn watch_request(&self) -> Request<WatchReplicasRequest> {
        let mut request = Request::new(WatchReplicasRequest { counts_session: true });
        if let Some(value) = &self.authorization {
            request.metadata_mut().insert("authorization", value.clone());
        }
        request
    }

    /// Tracks membership changes until the replica stops serving. Never returns if the replica does
    /// not support `WatchReplicas`.
    pub async fn follow(&self, connection: &mut Connection) -> Failure {
        let Some((list, lists)) = &mut connection.watch else {
            return std::future::pending().await;
        };
        let mut n_messages = 0_u32;
        let mut heard = Instant::now();
        let failure = loop {
            let n_doublings = self.n_silent.load(Ordering::Relaxed).min(MAX_DOUBLINGS);
            let interval = Duration::from_millis(list.interval_ms.into());
            let limit = interval + SILENCE_GRACE * (1 << n_doublings);
            match timeout_at(heard + limit, self.next_list(lists)).await {
                Ok(Ok(next)) => (*list, heard) = (next, Instant::now()),
                Ok(Err(failure)) => break failure,
                Err(_) => {
                    let last_message = connection.activity.last_message(heard);
                    if last_message == heard {
                        self.n_silent.store(n_doublings + 1, Ordering::Relaxed);
                        break timed_out(limit);
                    }
                    heard = last_message;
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
        let list = lists
            .message()
            .await
            .map_err(|status| not_serving(&status))?
            .ok_or_else(|| Failure::NotServing("the replica closed the stream".into()))?;
        self.accept(&list)?;
        Ok(list)
    }
}

fn proves_reachable(status: &Status) -> bool {
    matches!(status.code(), Code::Unimplemented | Code::Unauthenticated | Code::PermissionDenied)
}

fn timed_out(waited: Duration) -> Failure {
    Failure::Unreachable(format!("no answer within {waited:?}"))
}

fn not_serving(status: &Status) -> Failure {
    Failure::NotServing(match std::error::Error::source(status) {
        Some(cause) => root_cause(cause),
        None if status.message().is_empty() => status.code().description().to_owned(),
        None => status.message().to_owned(),
    })
}

/// The root cause of an error. tonic's own text is only "transport error".
pub fn root_cause(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |cause| cause.source());
    causes.last().map_or_else(|| error.to_string(), ToString::to_string)
}
