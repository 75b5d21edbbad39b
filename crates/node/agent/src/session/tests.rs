//! Tests of consecutive sessions with a fake replica on loopback.

use futures::{StreamExt as _, stream};
use kontiki_internal_proto::node::change::Content;
use kontiki_internal_proto::node::node_service_server::{NodeService, NodeServiceServer};
use kontiki_internal_proto::node::{
    Assignment, BucketDigest, Hello, ReviewCertificateRequest, ReviewCertificateResponse,
    RouteUpdate, SessionRequest, SessionResponse, session_request,
};
use kontiki_internal_proto::session::Responses;
use kontiki_pki::TlsConfig;
use kontiki_proto::node::Welcome;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status, Streaming};

use super::*;
use crate::hollow::{self, Host};

/// Answers a Hello with `messages`, and then ends the session.
#[derive(Default)]
struct FakeReplica {
    messages: Mutex<Vec<session_response::Message>>,
    last_hello: Mutex<Hello>,
}

#[tonic::async_trait]
impl NodeService for FakeReplica {
    type SessionStream = Responses;

    async fn session(
        &self,
        request: Request<Streaming<SessionRequest>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let first = request.into_inner().message().await?.and_then(|it| it.message);
        let Some(session_request::Message::Hello(hello)) = first else {
            return Err(Status::invalid_argument("no Hello"));
        };
        *self.last_hello.lock() = hello;
        let messages = stream::iter(self.messages.lock().clone());
        Ok(Response::new(messages.map(|it| Ok(SessionResponse { message: Some(it) })).boxed()))
    }

    async fn review_certificate(
        &self,
        _: Request<ReviewCertificateRequest>,
    ) -> Result<Response<ReviewCertificateResponse>, Status> {
        Err(Status::not_found("no certificate"))
    }
}

async fn connect(replica: Arc<FakeReplica>) -> Channel {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    let server =
        tonic::transport::Server::builder().add_service(NodeServiceServer::from_arc(replica));
    spawn(TaskKind::Listener, server.serve_with_incoming(TcpListenerStream::new(listener)));
    Channel::from_shared(address).unwrap().connect().await.unwrap()
}

fn hollow_setup() -> Setup {
    let tls = TlsConfig {
        ca_pem: Default::default(),
        cert_pem: Default::default(),
        key_pem: Default::default(),
        server_name: String::new(),
    };
    let host = Host::new(String::new(), "n".to_owned(), Duration::ZERO);
    hollow::setup(0, Arc::default(), tls, String::new(), host)
}

#[tokio::test]
async fn only_a_whole_complete_assignment_resets_the_back_off_and_is_resumed() {
    let replica = Arc::new(FakeReplica::default());
    let channel = connect(Arc::clone(&replica)).await;
    let setup = hollow_setup();
    let agent = crate::testing::agent_in(None);
    let pods = PodManager::new(Arc::clone(&agent.workers));
    let (_reports, neighbours) = watch::channel(NeighbourReport::default());
    let deps = agent.session_deps();
    let welcome = Welcome { cluster_id: deps.node.cluster_id.clone(), ..Welcome::default() };
    let mut runner = SessionRunner::new(&setup, deps, &pods, Arc::default(), neighbours);
    let routes = Content::RouteUpdate(RouteUpdate {
        reset_buckets: vec![1],
        objects: kontiki_feed::compress(&[]),
        digests: vec![BucketDigest { bucket: 1, digest: 7 }],
    });
    // Returns the digests in the Hello, and the delay after the session.
    let mut run_session = async |more: bool| {
        let changes = vec![routes.clone().into()];
        let assignment = Assignment { sequence: 1, complete: true, changes, more };
        *replica.messages.lock() = vec![
            session_response::Message::Welcome(welcome.clone()),
            session_response::Message::Assignment(assignment),
        ];
        let Err(end) = runner.session("fake", channel.clone(), SessionActivity::default()).await;
        assert!(matches!(end, SessionEnd::Broken(_)), "{end}");
        let digests = replica.last_hello.lock().digests.take().unwrap();
        (digests.route_buckets, runner.backoff.next_delay(&SystemRandom))
    };

    let longest_first_delay = Duration::from_millis(240);
    run_session(true).await;
    let (digests, delay) = run_session(true).await;
    assert!(digests.is_empty() && delay > longest_first_delay);
    let (_, delay) = run_session(false).await;
    assert!(delay <= longest_first_delay);
    let (digests, _) = run_session(false).await;
    assert_eq!(digests, [0, 7]);
}
