//! `RouteWarnings`: warns the author of an Ingress or a Gateway API object about settings that will
//! have no effect, and about hosts that other namespaces use or have reserved.
//!
//! It rejects nothing, so that a chart with one unsupported annotation can still be installed.

use std::sync::LazyLock;

use futures::future::BoxFuture;
use kontiki_base::resources::{
    BACKEND_TLS_POLICIES, GATEWAYS, GRPC_ROUTES, HTTP_ROUTES, INGRESSES, LISTENER_SETS, TCP_ROUTES,
    TLS_ROUTES, UDP_ROUTES,
};
use kontiki_base::status::Status;
use kontiki_queries::{HostIndex, route_warnings};
use parking_lot::Mutex;
use serde_json::Value;

use super::{Effects, OperationMatcher, Plugin, Request};

/// Outlives the requests, so that a write does not read all Ingresses. Its answers only depend on
/// the snapshot that it is given.
static HOSTS: LazyLock<Mutex<HostIndex>> = LazyLock::new(Mutex::default);

pub(super) struct RouteWarnings;

impl Plugin for RouteWarnings {
    fn matchers(&self) -> &'static [OperationMatcher] {
        const {
            &[
                OperationMatcher::write(INGRESSES),
                OperationMatcher::write(GATEWAYS),
                OperationMatcher::write(LISTENER_SETS),
                OperationMatcher::write(HTTP_ROUTES),
                OperationMatcher::write(GRPC_ROUTES),
                OperationMatcher::write(TLS_ROUTES),
                OperationMatcher::write(TCP_ROUTES),
                OperationMatcher::write(UDP_ROUTES),
                OperationMatcher::write(BACKEND_TLS_POLICIES),
            ]
        }
    }

    fn validate<'a>(
        &'a self,
        request: &'a Request<'a>,
        new: Option<&'a Value>,
        effects: &'a mut Effects,
    ) -> BoxFuture<'a, Result<(), Status>> {
        if let Some(new) = new {
            let snapshot = request.server.store().snapshot();
            effects.warnings.extend(route_warnings(&snapshot, new));
            effects.warnings.extend(HOSTS.lock().warnings(&snapshot, new));
        }
        Box::pin(std::future::ready(Ok(())))
    }
}
