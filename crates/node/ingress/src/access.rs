//! Decides whether a request may reach a pod: rate limits, source ranges, basic and external
//! authentication.
//!
//! A request must satisfy the policy of its rule and those of its guards (see `MatchedRule`). Any
//! failed check refuses the request.

mod basic;
mod external;
mod limiter;
mod password;

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Response, StatusCode};
use kontiki_routes::MatchedRule;
use kontiki_routes::policy::{Policy, contains};

pub use self::basic::PasswordChecker;
pub use self::external::Lookups;
pub use self::limiter::{Limiter, Permit};
use crate::Proxy;
use crate::error::Cause;
use crate::head::Head;
use crate::headers::{is_same_variable, remove_where};
use crate::response::{Body, fail, respond};

/// The effects of admitting a request.
#[derive(Default)]
pub struct Admission {
    pub permits: Vec<Permit>,
    /// Request headers that only the proxy may set, or that are not meant for the pod.
    reserved_headers: Vec<HeaderName>,
    /// Request headers from authentication services.
    identity: HeaderMap,
    /// Cookies from authentication services, such as a renewed session.
    cookies: Vec<HeaderValue>,
    always_set_cookies: bool,
}

impl Admission {
    pub fn set_cookies(self, response: &mut Response<Body>) {
        if self.always_set_cookies || response.status().as_u16() < 400 {
            for cookie in self.cookies {
                response.headers_mut().append(header::SET_COOKIE, cookie);
            }
        }
    }

    fn set_request_headers(&mut self, headers: &mut HeaderMap) {
        remove_where(headers, |name| {
            self.reserved_headers.iter().any(|reserved| is_same_variable(name, reserved.as_str()))
        });
        headers.extend(std::mem::take(&mut self.identity));
    }
}

/// Fails if the rule's Ingress, or that of a guard, is closed.
pub fn check_open(matched: &MatchedRule) -> Result<(), Response<Body>> {
    if matched.policy.iter().chain(&matched.guards).any(|it| it.is_closed) {
        return Err(fail(Cause::ClosedRoute));
    }
    Ok(())
}

/// Whether `admit` has anything to enforce.
pub fn is_restricted(matched: &MatchedRule) -> bool {
    matched.policy.iter().chain(&matched.guards).any(|it| it.is_restrictive())
}

/// Enforces all restrictions, and then adapts the request's headers. The error is the response that
/// refuses the request.
pub async fn admit(
    proxy: &Proxy,
    head: &mut Head,
    matched: &MatchedRule,
) -> Result<Admission, Response<Body>> {
    let mut admission = Admission::default();
    if let Some(policy) = &matched.policy {
        let needs_credentials = !matched.is_acme_challenge;
        enforce(proxy, head, matched, policy, needs_credentials, &mut admission).await?;
    }
    for guard in &matched.guards {
        enforce(proxy, head, matched, guard, true, &mut admission).await?;
    }
    admission.set_request_headers(&mut head.parts.headers);
    Ok(admission)
}

async fn enforce(
    proxy: &Proxy,
    head: &Head,
    matched: &MatchedRule,
    policy: &Policy,
    needs_credentials: bool,
    admission: &mut Admission,
) -> Result<(), Response<Body>> {
    let client = head.origin.address;
    let namespace = policy.namespace();
    if let Some(limits) = policy.limits.as_ref().filter(|it| !contains(&it.exempt, client)) {
        let permit = proxy.0.limiter.acquire(&policy.name, client, limits);
        admission.permits.push(permit.ok_or_else(|| fail(Cause::RateLimit))?);
    }
    let basic = if needs_credentials { policy.basic_auth.as_ref() } else { None };
    let external = if needs_credentials { policy.external_auth.as_ref() } else { None };
    admission.reserved_headers.extend(basic.map(|_| header::AUTHORIZATION));
    let identity = policy.external_auth.iter().flat_map(|it| &it.response_headers);
    admission.reserved_headers.extend(identity.filter_map(|name| name.parse::<HeaderName>().ok()));

    let mut tally = Tally::new(policy.satisfy_any);
    if contains(&policy.deny, client) {
        tally.record(Err(forbidden()));
    } else if !policy.allow.is_empty() {
        tally.record(contains(&policy.allow, client).then_some(()).ok_or_else(forbidden));
    }
    if !tally.is_decided
        && let Some(auth) = basic
    {
        tally.record(proxy.0.passwords.check(auth, client, namespace, &head.parts.headers).await);
    }
    if !tally.is_decided
        && let Some(auth) = external
    {
        tally.record(external::check(proxy, auth, namespace, head, matched, admission).await);
    }
    tally.refusal.map_or(Ok(()), Err)
}

/// Combines the results of checks, of which either all or any must pass.
struct Tally {
    satisfy_any: bool,
    is_decided: bool,
    refusal: Option<Response<Body>>,
}

impl Tally {
    fn new(satisfy_any: bool) -> Self {
        Self { satisfy_any, is_decided: false, refusal: None }
    }

    fn record(&mut self, result: Result<(), Response<Body>>) {
        self.is_decided = result.is_ok() == self.satisfy_any;
        // A request for credentials is more useful to the client than a later 403.
        let earlier = self.refusal.take();
        self.refusal = result.err().map(|refusal| match earlier {
            Some(earlier) if refusal.status() == StatusCode::FORBIDDEN => earlier,
            _ => refusal,
        });
    }
}

fn forbidden() -> Response<Body> {
    respond(StatusCode::FORBIDDEN, "access is forbidden")
}
