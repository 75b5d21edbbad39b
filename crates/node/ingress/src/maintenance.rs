//! Answers requests with the maintenance page of their Ingress.

use http::header::{self, HeaderValue};
use http::{Response, StatusCode};
use kontiki_routes::MatchedRule;
use kontiki_routes::policy::Maintenance;

use crate::error::Cause;
use crate::response::Body;

/// Returns the maintenance page as the error if the page is switched on.
pub fn check(matched: &MatchedRule) -> Result<(), Response<Body>> {
    match settings(matched) {
        Some(maintenance) if maintenance.is_on => Err(page(maintenance, Cause::Maintenance)),
        _ => Ok(()),
    }
}

/// Replaces the proxy's error for a Service without ready pods by the maintenance page, if the
/// Ingress has one. Metrics and logs keep the original cause.
pub fn replace_outage(matched: &MatchedRule, error: Response<Body>) -> Response<Body> {
    match (settings(matched), error.extensions().get::<Cause>()) {
        (Some(maintenance), Some(Cause::NoEndpoints)) => page(maintenance, Cause::NoEndpoints),
        _ => error,
    }
}

/// ACME challenges never get the page, so that certificates are still renewed.
fn settings(matched: &MatchedRule) -> Option<&Maintenance> {
    if matched.is_acme_challenge {
        return None;
    }
    matched.policy.as_ref()?.maintenance.as_ref()
}

fn page(maintenance: &Maintenance, cause: Cause) -> Response<Body> {
    let mut response = Response::new(Body::Text(maintenance.page.clone().into()));
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    response.extensions_mut().insert(cause);
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    headers.insert(header::CONTENT_LENGTH, maintenance.page.len().into());
    headers.insert(header::RETRY_AFTER, maintenance.retry_after_s.into());
    // A cache that stored the page would keep showing it after the maintenance.
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
