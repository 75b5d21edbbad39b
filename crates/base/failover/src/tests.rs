//! Tests of the picker against fake replicas on loopback that only implement `WatchReplicas`.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_internal_proto::cluster::WatchReplicasRequest;
use kontiki_internal_proto::cluster::replica_service_server::{
    ReplicaService, ReplicaServiceServer,
};
use kontiki_internal_proto::v1::cluster::watch_request_from_v1;
use kontiki_proto::cluster::{self as v1, ReplicaEndpoint, WatchReplicasResponse};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_stream::wrappers::{TcpListenerStream, WatchStream};
use tonic::service::Routes;
use tonic::transport::{Channel, Server};
use tonic::{Request, Response, Status};

use super::*;

type WatchResult = Result<WatchReplicasResponse, Status>;

struct Service(watch::Receiver<WatchResult>);

#[tonic::async_trait]
impl ReplicaService for Service {
    type WatchReplicasStream = BoxStream<'static, WatchResult>;

    async fn watch_replicas(
        &self,
        request: Request<WatchReplicasRequest>,
    ) -> Result<Response<Self::WatchReplicasStream>, Status> {
        assert!(request.get_ref().counts_session);
        self.0.borrow().clone()?;
        Ok(Response::new(WatchStream::new(self.0.clone()).boxed()))
    }
}

#[tonic::async_trait]
impl v1::replica_service_server::ReplicaService for Service {
    type WatchReplicasStream = BoxStream<'static, WatchResult>;

    async fn watch_replicas(
        &self,
        request: Request<v1::WatchReplicasRequest>,
    ) -> Result<Response<Self::WatchReplicasStream>, Status> {
        ReplicaService::watch_replicas(self, watch_request_from_v1(request)).await
    }
}

struct Replica {
    endpoint: String,
    response: watch::Sender<WatchResult>,
}

impl Replica {
    /// Starts a replica that is not serving yet.
    async fn start() -> Self {
        Self::start_with(|service| Routes::new(ReplicaServiceServer::new(service))).await
    }

    async fn start_with(routes: fn(Service) -> Routes) -> Self {
        let (listener, endpoint) = listen().await;
        let (response, responses) = watch::channel(Err(Status::unavailable("no leader")));
        let server = Server::builder().add_routes(routes(Service(responses)));
        let serving = server.serve_with_incoming(TcpListenerStream::new(listener));
        spawn(TaskKind::Listener, serving);
        Self { endpoint, response }
    }

    fn serve(&self, generation: u64, members: &[&Replica]) {
        let entry = |member: &&Replica| ReplicaEndpoint {
            api_endpoint: member.endpoint.clone(),
            serving: true,
            ..ReplicaEndpoint::default()
        };
        let list = WatchReplicasResponse {
            cluster_id: "cluster".into(),
            generation,
            replicas: members.iter().map(entry).collect(),
            ..WatchReplicasResponse::default()
        };
        self.response.send_modify(|response| *response = Ok(list));
    }

    fn refuse(&self, status: Status) {
        self.response.send_modify(|response| *response = Err(status));
    }
}

async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    (listener, endpoint)
}

async fn connect(picker: &ReplicaPicker) -> Result<Connection, NoReplica> {
    let dial = |endpoint| async move {
        let target = Channel::from_shared(format!("http://{endpoint}")).unwrap();
        target.connect().await
    };
    picker.connect(dial).await
}

#[tokio::test]
async fn skips_replicas_that_are_down_paused_or_leaderless() {
    let (_paused, paused) = listen().await;
    let (_, down) = listen().await;
    let leaderless = Replica::start().await;
    let serving = Replica::start().await;
    serving.serve(0, &[&serving]);
    let all = [&paused, &down, &leaderless.endpoint, &serving.endpoint];
    let expected = &serving.endpoint;
    let attempts = all.map(|first| async move {
        let picker = ReplicaPicker::new(all.map(String::clone).into());
        picker.prefer(first);
        picker.report_failure(expected);
        assert_eq!(&connect(&picker).await.unwrap().endpoint, expected);
    });
    // Each attempt waits for the paused replica.
    futures::future::join_all(attempts).await;
}

#[tokio::test]
async fn discovers_new_members_and_remembers_them_across_restarts() {
    let folder = tempfile::tempdir().unwrap();
    let first = Replica::start().await;
    let second = Replica::start().await;
    let start = || {
        let configured = vec![first.endpoint.clone()];
        ReplicaPicker::new(configured).with_file(folder.path().join("replicas.json"))
    };
    first.serve(0, &[&first]);
    let picker = start();
    let mut connection = connect(&picker).await.unwrap();
    let change = async {
        first.serve(0, &[&first, &second]);
        second.serve(0, &[&first, &second]);
        while picker.candidates().len() < 2 {
            tokio::task::yield_now().await;
        }
        first.refuse(Status::unavailable("no leader"));
    };
    let (failure, ()) = tokio::join!(picker.follow(&mut connection), change);
    assert_eq!(failure, Failure::NotServing("no leader".into()));
    assert_eq!(picker.candidates()[0], second.endpoint);
    assert_eq!(connect(&start()).await.unwrap().endpoint, second.endpoint);
}

#[tokio::test]
async fn rejects_replicas_superseded_by_a_recovery() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("replicas.json");
    let old = Replica::start().await;
    let recovered = Replica::start().await;
    let configured = vec![old.endpoint.clone(), recovered.endpoint.clone()];
    let start = || ReplicaPicker::new(configured.clone()).with_file(file.clone());
    recovered.serve(1, &[&recovered]);
    connect(&start()).await.unwrap();

    old.serve(0, &[&old, &recovered]);
    recovered.refuse(Status::unavailable("restarting"));
    let NoReplica(failures) = connect(&start()).await.unwrap_err();
    let superseded = (old.endpoint, Failure::Superseded(Some(file)));
    assert!(failures.contains(&superseded), "{failures:?}");
}

#[tokio::test]
async fn disconnects_from_a_silent_replica() {
    let replica = Replica::start().await;
    replica.serve(0, &[&replica]);
    let picker = ReplicaPicker::new(vec![replica.endpoint.clone()]);
    let mut connection = connect(&picker).await.unwrap();
    tokio::time::pause();
    let failure = picker.follow(&mut connection).await;
    assert!(matches!(failure, Failure::Unreachable(_)), "{failure}");
}

#[tokio::test]
async fn messages_of_a_session_count_as_keep_alives() {
    let replica = Replica::start().await;
    replica.serve(0, &[&replica]);
    let picker = ReplicaPicker::new(vec![replica.endpoint.clone()]);
    let mut connection = connect(&picker).await.unwrap();
    let activity = connection.activity.clone();
    tokio::time::pause();
    let mut following = std::pin::pin!(picker.follow(&mut connection));
    for _ in 0..60 {
        let second = tokio::time::timeout(Duration::from_secs(1), &mut following);
        assert!(second.await.is_err());
        activity.record_message();
    }
    assert!(matches!(following.await, Failure::Unreachable(_)));
}

#[tokio::test]
async fn falls_back_to_the_first_version_of_the_service() {
    fn routes(service: Service) -> Routes {
        Routes::new(v1::replica_service_server::ReplicaServiceServer::new(service))
    }
    let older = Replica::start_with(routes).await;
    older.serve(7, &[&older]);
    let picker = ReplicaPicker::new(vec![older.endpoint.clone()]);
    let connection = connect(&picker).await.unwrap();
    assert_eq!(connection.replicas().map(|list| list.generation), Some(7));
}

#[tokio::test]
async fn tolerates_a_corrupt_file_and_replicas_without_watch_support() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("replicas.json");
    std::fs::write(&file, "{\"endpoints\": [").unwrap();
    let older = Replica::start().await;
    older.refuse(Status::unimplemented(""));
    let picker = ReplicaPicker::new(vec![older.endpoint.clone()]).with_file(file);
    let connection = connect(&picker).await.unwrap();
    assert_eq!(connection.endpoint, older.endpoint);
    assert_eq!(connection.replicas(), None);
}
