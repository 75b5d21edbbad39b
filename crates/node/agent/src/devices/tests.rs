//! Tests against a fake DRA driver on a Unix socket.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_proto::node::AssignmentChange;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::net::UnixListener;
use tonic::body::Body;
use tonic::server::{Grpc, NamedService};
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

use super::drivers::{
    ClaimsRequest, Device, PrepareResponse, PrepareResult, UnprepareResponse, UnprepareResult,
};
use super::*;
use crate::csi::messages::PluginInfo;
use crate::pods::PodManager;
use crate::testing::TempDir;

#[derive(Clone, Default)]
struct Driver(Arc<Mutex<Vec<&'static str>>>);

impl NamedService for Driver {
    const NAME: &'static str = "k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin";
}

fn ready() -> PrepareResult {
    let device = |name: &str| Device {
        request_names: vec![name.to_owned()],
        cdi_device_ids: vec![format!("acme.com/gpu={name}")],
        pool_name: "n1".to_owned(),
        device_name: name.to_owned(),
        share_id: None,
    };
    PrepareResult { devices: vec![device("big"), device("small/first")], error: String::new() }
}

impl tower::Service<http::Request<Body>> for Driver {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let prepares = request.uri().path().ends_with("/NodePrepareResources");
        let what = if prepares { "prepare" } else { "unprepare" };
        self.0.lock().push(what);
        let uids = |request: Request<ClaimsRequest>| {
            let claims = request.into_inner().claims.into_iter();
            claims.map(|claim| claim.uid)
        };
        Box::pin(async move {
            let answer = if prepares {
                let service = tower::service_fn(move |request| async move {
                    let claims = uids(request).map(|uid| (uid, ready())).collect();
                    Ok::<_, Status>(Response::new(PrepareResponse { claims }))
                });
                let codec = ProstCodec::<PrepareResponse, ClaimsRequest>::default();
                Grpc::new(codec).unary(service, request).await
            } else {
                let service = tower::service_fn(move |request| async move {
                    let claims =
                        uids(request).map(|uid| (uid, UnprepareResult::default())).collect();
                    Ok::<_, Status>(Response::new(UnprepareResponse { claims }))
                });
                let codec = ProstCodec::<UnprepareResponse, ClaimsRequest>::default();
                Grpc::new(codec).unary(service, request).await
            };
            Ok(answer)
        })
    }
}

fn pod(uid: &str) -> Pod {
    let pod = json!({
        "metadata": {"name": uid, "namespace": "default", "uid": uid},
        "spec": {
            "containers": [{"name": "main"}],
            "resourceClaims": [{"name": "gpu", "resourceClaimName": "shared"}],
        },
    });
    serde_json::from_value(pod).unwrap()
}

fn claim() -> AssignmentChange {
    let users = ["u1", "u2"].map(|uid| json!({"resource": "pods", "name": uid, "uid": uid}));
    let claim = json!({
        "metadata": {"name": "shared", "namespace": "default", "uid": "c1"},
        "spec": {},
        "status": {
            "reservedFor": users,
            "allocation": {"devices": {"results": [
                {"request": "big", "driver": "gpu.acme.com", "pool": "n1", "device": "gpu-0"},
                {"request": "small/first", "driver": "gpu.acme.com", "pool": "n1", "device": "gpu-1"},
            ]}},
        },
    });
    crate::testing::change(CLAIMS, "default", "shared", "c1", &claim)
}

#[tokio::test]
async fn shared_claim_is_prepared_per_pod_and_unprepared_with_the_last() {
    let dir = TempDir::new();
    let agent = crate::testing::agent_in(Some(dir.clone()));
    agent.cache.apply(true, vec![claim()]);
    let (first, second) = (pod("u1"), pod("u2"));
    let prepare = async |pod: &Pod| prepare(&agent.node, &agent.cache, &agent.devices, pod).await;
    let error = prepare(&first).await.unwrap_err().to_string();
    assert_eq!(error, "DRA driver gpu.acme.com is not registered");
    // Nothing was prepared, so the pod can end without the driver.
    unprepare(&agent.node, &agent.devices, "u1").await.unwrap();

    let socket = dir.join("gpu.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    let incoming = futures::stream::unfold(listener, |listener| async {
        let accepted = listener.accept().await.map(|(stream, _)| stream);
        Some((accepted, listener))
    });
    let driver = Driver::default();
    let server = tonic::transport::Server::builder().add_service(driver.clone());
    let served = spawn(TaskKind::Listener, async move {
        server.serve_with_incoming(incoming).await.unwrap();
    });
    let mut info = PluginInfo {
        name: "gpu.acme.com".to_owned(),
        supported_versions: vec!["v9.DRAPlugin".to_owned()],
        ..PluginInfo::default()
    };
    assert!(agent.devices.register(&socket, &info).is_err());
    info.supported_versions.push("v1.DRAPlugin".to_owned());
    agent.devices.register(&socket, &info).unwrap();
    prepare(&first).await.unwrap();
    prepare(&second).await.unwrap();
    let recorded = read(&agent.node, "u1").remove(0).devices.remove(0);
    assert_eq!((recorded.pool.as_str(), recorded.name.as_str()), ("n1", "big"));

    let device_ids = |claims: Value| {
        let container = json!({"name": "main", "resources": {"claims": claims}});
        let container: Container = serde_json::from_value(container).unwrap();
        ids(&agent.node, &first, &container)
    };
    assert!(device_ids(json!([])).is_empty(), "a container without claims gets no devices");
    let (big, small) = ("acme.com/gpu=big", "acme.com/gpu=small/first");
    assert_eq!(device_ids(json!([{"name": "gpu"}])), [big, small]);
    assert_eq!(device_ids(json!([{"name": "gpu", "request": "small"}])), [small]);

    unprepare(&agent.node, &agent.devices, "u1").await.unwrap();
    assert_eq!(*driver.0.lock(), ["prepare", "prepare"], "the other pod still uses the claim");
    unprepare(&agent.node, &agent.devices, "u2").await.unwrap();
    unprepare(&agent.node, &agent.devices, "u2").await.unwrap();
    assert_eq!(*driver.0.lock(), ["prepare", "prepare", "unprepare"]);

    // The pod was force-deleted while its driver was down, and then the agent restarted.
    prepare(&second).await.unwrap();
    let pods = PodManager::new(Arc::clone(&agent.workers));
    pods.sweep().await.unwrap();
    while !pods.running_uids().is_empty() {
        tokio::task::yield_now().await;
    }
    assert_eq!(driver.0.lock()[3..], ["prepare", "unprepare"]);
    served.abort();
}
