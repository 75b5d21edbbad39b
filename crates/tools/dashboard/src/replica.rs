//! The dashboard of a replica. Its endpoints call the replica's own routers with the credentials of
//! the browser's request, so authentication, authorization, admission, flow control and the audit
//! log apply to each call.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::Result;
use axum::Router;
use axum::body::{Body, Bytes, to_bytes};
use axum::extract::{ConnectInfo, Request};
use axum::response::Response;
use axum::routing::any;
use futures::future::BoxFuture;
use http::header::{
    ACCEPT, AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, USER_AGENT,
};
use http::{Extensions, Method, Uri};
use kontiki_apiserver::authn::PeerCert;
use kontiki_base::status::{Reason, Status};
use kontiki_client::api::Transport;
use kontiki_client::error::with_reason;
use kontiki_client::https;
use serde_json::Value;
use tower::ServiceExt as _;

use crate::endpoints::Endpoints;
use crate::session::{self, Viewer};
use crate::{assets, health, respond};

/// How much one request may read from the API: some tens of thousands of pods.
const MAX_READ_BYTES: usize = 128 << 20;

struct Dashboard {
    rest: Router,
    grpc: Router,
    endpoints: Endpoints,
}

/// Adds the dashboard to a replica's REST router. `grpc` has the services that report the cluster's
/// health.
pub fn mount(rest: Router, grpc: Router, is_enabled: bool) -> Router {
    let dashboard =
        Arc::new(Dashboard { rest: rest.clone(), grpc, endpoints: Endpoints::default() });
    let handle = move |request: Request| async move { dashboard.serve(request).await };
    crate::mount(rest, is_enabled.then(|| any(handle)))
}

impl Dashboard {
    async fn serve(&self, request: Request) -> Response {
        let Some(name) = crate::endpoint_of(&request).map(str::to_owned) else {
            return assets::serve(&request);
        };
        respond::json(self.answer(&name, request).await)
    }

    async fn answer(&self, name: &str, request: Request) -> Result<Value, Status> {
        let caller = Caller::of(&request);
        if name == "health" {
            respond::require_method(&request, &Method::GET)?;
            return health::read(caller.channel(self.grpc.clone()), Uri::default()).await;
        }
        let transport =
            InProcess { rest: self.rest.clone(), caller, n_bytes_read: AtomicUsize::new(0) };
        if name != "session" {
            return self.endpoints.serve(request, Box::new(transport), None).await;
        }
        respond::require_method(&request, &Method::GET)?;
        let viewer = match Viewer::identify(&transport).await {
            Err(status) if status.reason == Reason::Unauthorized => None,
            outcome => Some(outcome?),
        };
        let namespace = viewer.as_ref().map_or("default", Viewer::home_namespace);
        Ok(session::describe("token", viewer.as_ref(), namespace))
    }
}

/// The parts of a request that identify its sender.
#[derive(Clone, Default)]
struct Caller {
    headers: HeaderMap,
    extensions: Extensions,
}

impl Caller {
    fn of(request: &Request) -> Self {
        let mut caller = Self::default();
        for (name, value) in request.headers() {
            let is_impersonation = name.as_str().starts_with("impersonate-");
            if name == AUTHORIZATION || name == "x-forwarded-for" || is_impersonation {
                caller.headers.append(name, value.clone());
            }
        }
        caller.headers.insert(USER_AGENT, HeaderValue::from_static("kontiki-dashboard"));
        if let Some(cert) = request.extensions().get::<PeerCert>() {
            caller.extensions.insert(cert.clone());
        }
        if let Some(peer) = request.extensions().get::<ConnectInfo<SocketAddr>>() {
            caller.extensions.insert(*peer);
        }
        caller
    }

    fn add_to<B>(&self, request: &mut http::Request<B>) {
        request.headers_mut().extend(self.headers.clone());
        request.extensions_mut().extend(self.extensions.clone());
    }

    fn channel(self, grpc: Router) -> health::Channel {
        let call = move |request: http::Request<tonic::body::Body>| {
            let mut request = request.map(Body::new);
            self.add_to(&mut request);
            let response = grpc.clone().oneshot(request);
            async move {
                let Ok(response) = response.await;
                Ok(response.map(tonic::body::Body::new))
            }
        };
        health::Channel::new(tower::service_fn(call))
    }
}

/// Calls the replica's REST router directly, on behalf of one request of the page.
struct InProcess {
    rest: Router,
    caller: Caller,
    n_bytes_read: AtomicUsize,
}

impl Transport for InProcess {
    fn request<'a>(
        &'a self,
        method: &'a str,
        path: &'a str,
        headers: &'a [(HeaderName, &'static str)],
        body: Bytes,
    ) -> BoxFuture<'a, Result<https::Response>> {
        Box::pin(async move {
            let mut request = http::Request::builder()
                .method(method)
                .uri(path)
                .header(ACCEPT, "application/json")
                .header(CONTENT_TYPE, "application/json")
                .body(Body::from(body))?;
            for (name, value) in headers {
                request.headers_mut().insert(name, HeaderValue::from_static(value));
            }
            self.caller.add_to(&mut request);
            let Ok(response) = self.rest.clone().oneshot(request).await;
            let code = response.status().as_u16();
            let warnings = https::warnings(response.headers());
            let limit = MAX_READ_BYTES.saturating_sub(self.n_bytes_read.load(Ordering::Relaxed));
            let body = to_bytes(response.into_body(), limit).await.map_err(|error| {
                let message = format!(
                    "failed to read from the API: {error}. A replica reads at most {} MiB for the \
                     dashboard. For a larger cluster, use `kontiki dashboard`.",
                    MAX_READ_BYTES >> 20
                );
                with_reason(Reason::ServiceUnavailable, message)
            })?;
            self.n_bytes_read.fetch_add(body.len(), Ordering::Relaxed);
            Ok(https::Response { code, body, warnings })
        })
    }
}
