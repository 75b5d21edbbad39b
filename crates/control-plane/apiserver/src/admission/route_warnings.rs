//! `RouteWarnings`: warns the author of an Ingress, a Gateway or an HTTPRoute about settings that
//! will have no effect.
//!
//! It rejects nothing, so that a chart with one unsupported annotation can still be installed.

use futures::future::BoxFuture;
use kontiki_base::resources::{GATEWAYS, HTTP_ROUTES, INGRESSES};
use kontiki_base::status::Status;
use kontiki_queries::route_warnings;
use serde_json::Value;

use super::{Effects, OperationMatcher, Plugin, Request};

pub(super) struct RouteWarnings;

impl Plugin for RouteWarnings {
    fn matchers(&self) -> &'static [OperationMatcher] {
        const {
            &[
                OperationMatcher::write(INGRESSES),
                OperationMatcher::write(GATEWAYS),
                OperationMatcher::write(HTTP_ROUTES),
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
        }
        Box::pin(std::future::ready(Ok(())))
    }
}
