//! Sends a review to a webhook and decodes the response.

use std::borrow::Cow;

use bytes::Bytes;
use kontiki_base::status::Status;
use kontiki_scheme::kind::Kind;
use serde_json::{Value, json};

use super::super::review::{Versioned, request_json};
use super::super::{Phase, Request};
use super::configuration::Webhook;
use super::response;

/// A webhook's valid response.
#[derive(Debug, Default)]
pub(super) struct WebhookResponse {
    /// Set if the webhook denied the request.
    pub(super) denial: Option<Status>,
    /// A JSON patch (RFC 6902).
    pub(super) patch: Option<Value>,
    pub(super) warnings: Vec<String>,
    pub(super) annotations: Vec<(String, String)>,
}

/// Why there is no valid response.
#[derive(Debug)]
pub(super) enum CallError {
    /// The call failed. The webhook's failure policy decides what happens.
    Call(String),
    /// The request cannot be sent to this webhook, and fails regardless of the failure policy.
    Request(Status),
}

impl Webhook {
    /// Sends the request for review. `new` is the working copy.
    pub(super) async fn call(
        &self,
        request: &Request<'_>,
        phase: Phase,
        kind: &Kind,
        new: Option<&Value>,
    ) -> Result<WebhookResponse, CallError> {
        if request.dry_run && !self.supports_dry_run {
            return Err(CallError::Request(Status::bad_request(format!(
                "admission webhook {:?} does not support dry run",
                self.name
            ))));
        }
        let uid = request.server.options().random.uuid();
        let versioned = Versioned::new(request, kind, new).await.map_err(CallError::Request)?;
        let body = self.review(request, versioned, &uid);
        let timeout = match request.context.timeout {
            Some(left) => left.min(self.timeout),
            None => self.timeout,
        };
        let posted = request.server.0.outbound.post_json(&self.peer, body, timeout).await;
        let reply = posted.map_err(|error| {
            let url = self.peer.destination.display_url(self.timeout);
            CallError::Call(format!("failed to call webhook: Post {url:?}: {error}"))
        })?;
        response::parse(self, phase, &uid, &reply)
            .map_err(|error| CallError::Call(format!("received invalid webhook response: {error}")))
    }

    fn review(&self, request: &Request<'_>, versioned: Versioned<'_>, uid: &str) -> Bytes {
        let mut review_request = request_json(request, &versioned);
        review_request.insert("uid".into(), uid.into());
        let object = |found: Option<Cow<'_, Value>>| found.map(Cow::into_owned).unwrap_or_default();
        review_request.insert("object".into(), object(versioned.new));
        review_request.insert("oldObject".into(), object(versioned.old));
        let review = json!({
            "apiVersion": self.review_version,
            "kind": "AdmissionReview",
            "request": review_request,
        });
        review.to_string().into()
    }
}
