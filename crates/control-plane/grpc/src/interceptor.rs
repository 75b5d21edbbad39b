//! The steps that every call passes through: authentication, audit, impersonation, flow control and
//! a timeout.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use kontiki_apiserver::audit::AuditContext;
use kontiki_apiserver::authn::{Credentials, PeerCert};
use kontiki_apiserver::{ApiServer, Context, Impersonation, Seat, Target, User};
use kontiki_base::metrics::{METRICS, observe_request};
use kontiki_base::status::{Reason, Status};
use kontiki_kinds::Kinds;
use kontiki_proto::api as proto;
use kontiki_proto::api::ObjectRef;
use tonic::metadata::{KeyAndValueRef, MetadataMap};
use tonic::{Request, Response};

use crate::convert::target;
use crate::error::to_tonic;
use crate::{audit, convert};

/// The time limit of a unary call.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The attributes that flow control classifies a call by.
pub struct RequestAttributes {
    verb: &'static str,
    method: &'static str,
    target: Option<Target>,
    page_size: Option<u64>,
}

impl RequestAttributes {
    /// For a verb on a resource. An invalid reference is ignored here, because the handler reports
    /// it.
    pub fn resource(
        kinds: &Kinds,
        method: &'static str,
        verb: &'static str,
        reference: Option<&proto::ObjectRef>,
    ) -> Self {
        Self { target: target(kinds, reference.cloned()).ok(), ..Self::path(method, verb) }
    }

    /// For a call that concerns no resource, or several.
    pub fn call(method: &'static str) -> Self {
        Self::path(method, "post")
    }

    const fn path(method: &'static str, verb: &'static str) -> Self {
        Self { verb, method, target: None, page_size: None }
    }

    /// Sets the page size of a list.
    pub fn page_size(self, page_size: i32) -> Self {
        Self { page_size: u64::try_from(page_size).ok(), ..self }
    }
}

/// Applies these steps for a service, and gives it access to the API server.
#[derive(Clone)]
pub struct CallInterceptor {
    pub api: ApiServer,
}

impl CallInterceptor {
    pub const fn new(api: ApiServer) -> Self {
        Self { api }
    }

    /// Counts and authenticates a call, begins its audit record, and applies impersonation and the
    /// deadline.
    pub async fn context<T>(
        &self,
        method: &str,
        request: &Request<T>,
    ) -> Result<Context, tonic::Status> {
        METRICS.api_requests_total.inc();
        let user = self.authenticate(method, request).await?;
        let auditor = self.api.options().auditor.as_ref();
        let audit = auditor.map_or_else(AuditContext::default, |auditor| {
            auditor.begin_unknown(audit::received(method, request, Some(user.clone())))
        });
        let user = self.impersonate(user, request.metadata(), &audit).map_err(|status| {
            audit.complete_with(Err(&status));
            to_tonic(&status)
        })?;
        Ok(Context {
            user,
            timeout: timeout(request.metadata()),
            user_agent: text(request, "user-agent").unwrap_or("").to_owned(),
            audit,
            ..Context::default()
        })
    }

    /// Authenticates a call. Failures are audited.
    pub async fn authenticate<T>(
        &self,
        method: &str,
        request: &Request<T>,
    ) -> Result<User, tonic::Status> {
        // The guard has already authenticated this user. Clients cannot set extensions.
        if let Some(user) = request.extensions().get::<User>() {
            return Ok(user.clone());
        }
        let cert = request.extensions().get::<PeerCert>();
        let bearer = text(request, "authorization").and_then(|value| {
            let (scheme, token) = value.split_once(' ')?;
            scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
        });
        let credentials = Credentials { cert: cert.map(|cert| &*cert.0), bearer };
        self.api.authenticate_with_refresh(credentials).await.map_err(|status| {
            if let Some(auditor) = &self.api.options().auditor {
                audit::authentication_failed(auditor, method, request, &status);
            }
            to_tonic(&status)
        })
    }

    /// Applies impersonation. The metadata keys are the same as the headers of REST.
    fn impersonate(
        &self,
        user: User,
        metadata: &MetadataMap,
        audit: &AuditContext,
    ) -> Result<User, Status> {
        let fields = metadata.iter().filter_map(|entry| match entry {
            KeyAndValueRef::Ascii(key, value) => Some((key.as_str(), value.as_bytes())),
            KeyAndValueRef::Binary(..) => None,
        });
        match Impersonation::read(fields)? {
            None => Ok(user),
            Some(impersonation) => {
                let impersonated = self.api.impersonate(&user, impersonation)?;
                audit.set_impersonated_user(&impersonated);
                Ok(impersonated)
            }
        }
    }

    /// Waits for a seat from flow control.
    pub async fn take_seat(
        &self,
        context: &Context,
        attributes: &RequestAttributes,
    ) -> Result<Option<Seat>, Status> {
        let target = attributes.target.as_ref();
        let verb = attributes.verb;
        let method = attributes.method;
        let page_size = attributes.page_size;
        self.api.acquire_seat(context, verb, method, target, page_size).await.1
    }

    /// Returns the served kinds. If the reference is unknown, catches up with the leader first: its
    /// CRD may just have been created.
    pub async fn kinds_for(
        &self,
        context: &Context,
        reference: Option<&ObjectRef>,
    ) -> Result<Kinds, Status> {
        let kinds = self.api.kinds();
        match reference {
            Some(reference) if convert::kind_of(&kinds, reference).is_none() => {
                self.api.kinds_of_leader(context).await
            }
            _ => Ok(kinds),
        }
    }

    /// Runs a unary call under flow control and its deadline, and completes its audit record.
    pub async fn unary<T>(
        &self,
        context: &Context,
        attributes: &RequestAttributes,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<Response<T>, tonic::Status> {
        let start = tokio::time::Instant::now();
        let outcome = self.run_limited(context, attributes, call).await;
        observe_request(attributes.verb, start.elapsed());
        let code = outcome.as_ref().map_or_else(|status| status.reason.http_code(), |_| 200);
        kontiki_apiserver::metric_labels(attributes.verb, attributes.target.as_ref())
            .observe(code, Some(start.elapsed()));
        context.audit.complete_with(outcome.as_ref().map(|_| 200));
        if let Err(status) = &outcome {
            match status.reason {
                Reason::TooManyRequests => METRICS.api_throttled_total.inc(),
                reason if reason.http_code() >= 500 => METRICS.api_errors_total.inc(),
                _ => {}
            }
        }
        let mut response = outcome.map(Response::new).map_err(|status| to_tonic(&status));
        audit::add_id_to_response(
            &context.audit,
            match &mut response {
                Ok(response) => response.metadata_mut(),
                Err(status) => status.metadata_mut(),
            },
        );
        response
    }

    /// Opens a stream under flow control. The call holds its flow control seat only until the
    /// stream is open. The audit record is completed when the stream is dropped.
    pub async fn open_stream<T: Send + 'static>(
        &self,
        context: &Context,
        attributes: &RequestAttributes,
        opening: impl Future<Output = Result<BoxStream<'static, Result<T, Status>>, Status>>,
    ) -> Result<BoxStream<'static, Result<T, tonic::Status>>, tonic::Status> {
        let audit = context.audit.clone();
        let stream = self.run_limited(context, attributes, opening).await.map_err(|status| {
            audit.complete_with(Err(&status));
            to_tonic(&status)
        })?;
        audit.response_started(200);
        let stream = stream.map(move |item| {
            let _held = &audit;
            item.map_err(|status| to_tonic(&status))
        });
        Ok(stream.boxed())
    }

    async fn run_limited<T>(
        &self,
        context: &Context,
        attributes: &RequestAttributes,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let _seat = self.take_seat(context, attributes).await?;
        let timeout = context.timeout.unwrap_or(TIMEOUT).min(TIMEOUT);
        tokio::time::timeout(timeout, call).await.unwrap_or_else(|_| {
            let message = "the call did not complete within its deadline. If it was a write, \
                           the write may still be applied.";
            Err(Status::new(Reason::Timeout, message))
        })
    }
}

/// A metadata value, if it is present and ASCII.
fn text<'a, T>(request: &'a Request<T>, name: &str) -> Option<&'a str> {
    request.metadata().get(name)?.to_str().ok()
}

/// Parses `grpc-timeout`: at most eight digits and a unit.
fn timeout(metadata: &MetadataMap) -> Option<Duration> {
    let text = metadata.get("grpc-timeout")?.to_str().ok()?;
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.len() > 8 {
        return None;
    }
    let number: u64 = digits.parse().ok()?;
    match unit {
        "H" => Some(Duration::from_secs(number * 3600)),
        "M" => Some(Duration::from_secs(number * 60)),
        "S" => Some(Duration::from_secs(number)),
        "m" => Some(Duration::from_millis(number)),
        "u" => Some(Duration::from_micros(number)),
        "n" => Some(Duration::from_nanos(number)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_timeout_is_parsed() {
        let read = |text: &str| {
            let mut metadata = MetadataMap::new();
            metadata.insert("grpc-timeout", text.parse().unwrap());
            timeout(&metadata)
        };
        assert_eq!(read("250m"), Some(Duration::from_millis(250)));
        assert_eq!(read("2M"), Some(Duration::from_secs(120)));
        for invalid in ["", "m", "5", "123456789S", "-1S", "1x"] {
            assert_eq!(read(invalid), None, "{invalid}");
        }
    }
}
