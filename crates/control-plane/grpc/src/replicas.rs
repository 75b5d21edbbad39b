//! `ReplicaService` in both versions: streams the list of replicas to clients, which also use it as
//! a heartbeat.
//!
//! Any message of an agent's session also shows that the replica is alive. So the list is not
//! repeated to an agent that counts such messages as heartbeats.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request as HttpRequest, State};
use axum::middleware::{Next, from_fn_with_state};
use futures::StreamExt as _;
use futures::stream::BoxStream;
use kontiki_base::limits::MAX_TIMER_DELAY;
use kontiki_consensus::Contact;
use kontiki_failover::SessionActivity;
use kontiki_internal_proto::cluster::WatchReplicasRequest;
use kontiki_internal_proto::cluster::replica_service_server::{
    ReplicaService, ReplicaServiceServer,
};
use kontiki_internal_proto::v1::cluster::watch_request_from_v1;
use kontiki_proto::cluster::{self as v1, WatchReplicasResponse};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use crate::guard::MAX_OPEN_MESSAGE_BYTES;

/// The time between two messages of a stream while nothing changes.
const INTERVAL: Duration = Duration::from_secs(2);
/// Messages per second, over all streams, above which the interval is stretched.
const MESSAGES_PER_SECOND: usize = 2500;
/// How long a replica expects to be busy after the list has changed, a client has connected, or a
/// timer was late. Meanwhile it announces a longer interval than it aims for. Otherwise clients
/// would leave after a late heartbeat, and overload the other replicas in turn.
const SURGE_TIME: Duration = Duration::from_secs(30);
/// The announced interval grows by one second per this many streams. The local stream count is an
/// estimate of how many clients a lost replica had.
const STREAMS_PER_SECOND_OF_SLACK: usize = 125;
const MAX_SLACK: Duration = Duration::from_secs(12);
/// Services whose clients should go to another replica if this one does not serve.
const NEED_A_LEADER: [&str; 5] = [
    "/kontiki.cluster.v1.ReplicaService/",
    "/kontiki.cluster.v2.ReplicaService/",
    "/kontiki.api.v1.GatewayService/",
    "/kontiki.node.v1.NodeService/Session",
    "/kontiki.node.v2.NodeService/Session",
];

struct Service {
    list: watch::Receiver<WatchReplicasResponse>,
    /// Each stream holds a clone, so the reference count is their number.
    streams: Arc<Streams>,
}

/// What all streams share.
#[derive(Default)]
struct Streams {
    /// When the timer of any stream was last late.
    late_at: Mutex<Option<Instant>>,
}

/// Serves the given list. Its `interval_ms` is filled in here.
pub fn add_replica_services(
    routes: Routes,
    list: watch::Receiver<WatchReplicasResponse>,
) -> Routes {
    let service = Arc::new(Service { list, streams: Arc::default() });
    let first = v1::replica_service_server::ReplicaServiceServer::from_arc(Arc::clone(&service))
        .max_decoding_message_size(MAX_OPEN_MESSAGE_BYTES);
    let second =
        ReplicaServiceServer::from_arc(service).max_decoding_message_size(MAX_OPEN_MESSAGE_BYTES);
    routes.add_service(first).add_service(second)
}

/// The interval between messages. It is rounded to whole seconds, so that a few more clients do not
/// change the interval announced to all of them.
fn interval(n_streams: usize) -> Duration {
    INTERVAL.max(Duration::from_secs(n_streams.div_ceil(MESSAGES_PER_SECOND) as u64))
}

fn slack(n_streams: usize) -> Duration {
    MAX_SLACK.min(Duration::from_secs((n_streams / STREAMS_PER_SECOND_OF_SLACK) as u64))
}

#[tonic::async_trait]
impl ReplicaService for Service {
    type WatchReplicasStream = BoxStream<'static, Result<WatchReplicasResponse, Status>>;

    async fn watch_replicas(
        &self,
        request: Request<WatchReplicasRequest>,
    ) -> Result<Response<Self::WatchReplicasStream>, Status> {
        let counts_session = request.get_ref().counts_session;
        let activity =
            if counts_session { request.extensions().get::<SessionActivity>() } else { None };
        let subscriber = Subscriber {
            list: self.list.clone(),
            streams: Arc::clone(&self.streams),
            activity: activity.cloned().unwrap_or_default(),
            changed: Instant::now(),
            announced: None,
        };
        let lists = futures::stream::unfold(subscriber, |mut subscriber| async move {
            subscriber.wait().await?;
            Some((Ok(subscriber.message()), subscriber))
        });
        Ok(Response::new(lists.boxed()))
    }
}

#[tonic::async_trait]
impl v1::replica_service_server::ReplicaService for Service {
    type WatchReplicasStream = BoxStream<'static, Result<WatchReplicasResponse, Status>>;

    async fn watch_replicas(
        &self,
        request: Request<v1::WatchReplicasRequest>,
    ) -> Result<Response<Self::WatchReplicasStream>, Status> {
        ReplicaService::watch_replicas(self, watch_request_from_v1(request)).await
    }
}

/// The state of one client's stream.
struct Subscriber {
    list: watch::Receiver<WatchReplicasResponse>,
    streams: Arc<Streams>,
    activity: SessionActivity,
    /// When the list last changed, or the stream began.
    changed: Instant,
    /// The interval in the last message.
    announced: Option<Duration>,
}

impl Subscriber {
    /// Waits until a message is due. Returns `None` if there will be no further list.
    async fn wait(&mut self) -> Option<()> {
        let Some(announced) = self.announced else {
            return Some(());
        };
        let pause = interval(Arc::strong_count(&self.streams)).min(announced);
        let mut sent = Instant::now();
        loop {
            if let Ok(changed) = timeout_at(sent + pause, self.list.changed()).await {
                self.changed = Instant::now();
                return changed.ok();
            }
            if sent.elapsed() > pause + MAX_TIMER_DELAY {
                *self.streams.late_at.lock() = Some(Instant::now());
            }
            let last_message = self.activity.last_message(sent);
            if last_message == sent || self.interval_to_announce() != announced {
                return Some(());
            }
            sent = last_message;
        }
    }

    fn interval_to_announce(&self) -> Duration {
        let n_streams = Arc::strong_count(&self.streams);
        let busy_at = self.streams.late_at.lock().map_or(self.changed, |it| it.max(self.changed));
        if busy_at.elapsed() < SURGE_TIME {
            interval(n_streams) + slack(n_streams)
        } else {
            interval(n_streams)
        }
    }

    fn message(&mut self) -> WatchReplicasResponse {
        let interval = self.interval_to_announce();
        self.announced = Some(interval);
        WatchReplicasResponse {
            interval_ms: u32::try_from(interval.as_millis()).unwrap_or(u32::MAX),
            ..self.list.borrow_and_update().clone()
        }
    }
}

/// Rejects calls from agents, gateways and commands with UNAVAILABLE while this replica has no
/// leader, so that they fail over.
pub fn require_leader(services: Router, contact: watch::Receiver<Contact>) -> Router {
    services.layer(from_fn_with_state(contact, check_contact))
}

async fn check_contact(
    State(contact): State<watch::Receiver<Contact>>,
    request: HttpRequest,
    next: Next,
) -> axum::response::Response {
    let path = request.uri().path();
    if NEED_A_LEADER.iter().any(|prefix| path.starts_with(prefix)) {
        let mut contact = contact;
        // A replica that has just started finds out within seconds whether there is a leader.
        let settled = contact.wait_for(|now| *now != Contact::Pending).await;
        if !settled.is_ok_and(|now| *now == Contact::Confirmed) {
            return Status::unavailable("this replica has no leader").into_http();
        }
    }
    next.run(request).await
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use kontiki_internal_proto::{cluster, node};
    use tokio::time::timeout;
    use tonic::Code;
    use tower::ServiceExt as _;

    use super::*;

    type Lists = <Service as ReplicaService>::WatchReplicasStream;

    fn start() -> (watch::Sender<WatchReplicasResponse>, Service) {
        let (sender, list) = watch::channel(WatchReplicasResponse::default());
        let streams = Arc::default();
        (sender, Service { list, streams })
    }

    async fn subscribe(service: &Service, activity: &SessionActivity, counts: bool) -> Lists {
        let mut request = Request::new(WatchReplicasRequest { counts_session: counts });
        request.extensions_mut().insert(activity.clone());
        service.watch_replicas(request).await.unwrap().into_inner()
    }

    /// The intervals in the lists that arrive while the session sends a message every second.
    async fn during_session(lists: &mut Lists, activity: &SessionActivity) -> Vec<Duration> {
        let end = Instant::now() + 2 * SURGE_TIME;
        let mut intervals = Vec::new();
        while Instant::now() < end {
            if let Ok(list) = timeout(Duration::from_secs(1), lists.next()).await {
                let interval_ms = list.unwrap().unwrap().interval_ms;
                intervals.push(Duration::from_millis(interval_ms.into()));
            }
            activity.record_message();
        }
        intervals
    }

    #[tokio::test(start_paused = true)]
    async fn session_replaces_keep_alives_only_for_clients_that_count_it() {
        let (_sender, service) = start();
        let activity = SessionActivity::default();
        let mut older = subscribe(&service, &activity, false).await;
        assert!(during_session(&mut older, &activity).await.len() > 20);
        let mut lists = subscribe(&service, &activity, true).await;
        assert_eq!(during_session(&mut lists, &activity).await, [INTERVAL]);
        let after_session = timeout(2 * INTERVAL, lists.next()).await;
        assert!(after_session.is_ok_and(|list| list.is_some()));
    }

    #[tokio::test(start_paused = true)]
    async fn replica_with_many_clients_announces_slack_after_a_change() {
        let (sender, service) = start();
        let activity = SessionActivity::default();
        let _others = vec![Arc::clone(&service.streams); 2000];
        let mut lists = subscribe(&service, &activity, true).await;
        for _ in 0..2 {
            let intervals = during_session(&mut lists, &activity).await;
            assert_eq!(intervals, [INTERVAL + MAX_SLACK, INTERVAL]);
            sender.send_modify(|list| list.generation += 1);
        }
        assert_eq!(slack(100), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn replica_with_many_clients_announces_slack_while_it_is_late() {
        let (_sender, service) = start();
        let activity = SessionActivity::default();
        let _others = vec![Arc::clone(&service.streams); 2000];
        let mut lists = subscribe(&service, &activity, true).await;
        during_session(&mut lists, &activity).await;
        // Nothing polls the stream while its timer expires.
        tokio::time::advance(INTERVAL + 2 * MAX_TIMER_DELAY).await;
        let intervals = during_session(&mut lists, &activity).await;
        assert_eq!(intervals, [INTERVAL + MAX_SLACK, INTERVAL]);
    }

    #[tokio::test]
    async fn replica_without_a_leader_refuses_both_versions() {
        let (_sender, contact) = watch::channel(Contact::Lost);
        let services = require_leader(Routes::default().into_axum_router(), contact);
        for (service, method) in [
            (v1::replica_service_server::SERVICE_NAME, "WatchReplicas"),
            (cluster::replica_service_server::SERVICE_NAME, "WatchReplicas"),
            (kontiki_proto::node::node_service_server::SERVICE_NAME, "Session"),
            (node::node_service_server::SERVICE_NAME, "Session"),
        ] {
            let request = http::Request::post(format!("/{service}/{method}")).body(Body::empty());
            let response = services.clone().oneshot(request.unwrap()).await.unwrap();
            let code = Code::from_bytes(response.headers()["grpc-status"].as_bytes());
            assert_eq!(code, Code::Unavailable, "{service}");
        }
    }

    #[test]
    fn the_interval_is_stretched_for_many_clients() {
        assert_eq!(interval(5_000), INTERVAL);
        assert_eq!(interval(5_001), Duration::from_secs(3));
        assert_eq!(interval(50_000), Duration::from_secs(20));
    }
}
