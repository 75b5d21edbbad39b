//! A fake DRA driver on a Unix socket, and a ResourceClaim for its devices. The tests of this crate
//! and of the agent use them.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::Pod;
use kontiki_apimachinery::devices::CLAIMS;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_proto::node::AssignmentChange;
use parking_lot::Mutex;
use serde_json::json;
use tokio::net::UnixListener;
use tokio_util::task::AbortOnDropHandle;
use tonic::body::Body;
use tonic::server::{Grpc, NamedService};
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

use super::drivers::{
    ClaimsRequest, Device, PrepareResponse, PrepareResult, UnprepareResponse, UnprepareResult,
};

/// The driver `gpu.acme.com`, which records its calls.
#[derive(Clone, Default)]
pub struct Driver(Arc<Mutex<Vec<&'static str>>>);

impl Driver {
    /// Serves a new driver until the returned task is dropped.
    pub fn serve(socket: &Path) -> (Self, AbortOnDropHandle<()>) {
        let listener = UnixListener::bind(socket).expect("the socket's path is free");
        let incoming = futures::stream::unfold(listener, |listener| async {
            let accepted = listener.accept().await.map(|(stream, _)| stream);
            Some((accepted, listener))
        });
        let driver = Self::default();
        let server = tonic::transport::Server::builder().add_service(driver.clone());
        let served = spawn(TaskKind::Listener, async move {
            server.serve_with_incoming(incoming).await.expect("the driver keeps serving");
        });
        (driver, AbortOnDropHandle::new(served))
    }

    /// The calls so far, each `prepare` or `unprepare`.
    pub fn calls(&self) -> Vec<&'static str> {
        self.0.lock().clone()
    }
}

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

/// A pod that uses [`claim`].
pub fn pod(uid: &str) -> Pod {
    let pod = json!({
        "metadata": {"name": uid, "namespace": "default", "uid": uid},
        "spec": {
            "containers": [{"name": "main"}],
            "resourceClaims": [{"name": "gpu", "resourceClaimName": "shared"}],
        },
    });
    kontiki_base::json::from_value(&pod).expect("the pod is valid")
}

/// A claim of two devices that is reserved for the pods `u1` and `u2`.
pub fn claim() -> AssignmentChange {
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
    kontiki_agent_core::testing::change(CLAIMS, "default", "shared", "c1", &claim)
}
