//! Begins the audit record of a gRPC call with what is known before its handler runs.

use std::net::SocketAddr;

use axum::extract::ConnectInfo;
use kontiki_apiserver::User;
use kontiki_apiserver::audit::{
    AuditAttributes, AuditContext, Auditor, ReceivedRequest, source_ips,
};
use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_base::status::Status;
use tonic::Request;
use tonic::metadata::MetadataMap;

/// The maximum length of an audit ID that a client provides.
const MAX_ID_LENGTH: usize = 64;

pub fn received<T>(method: &str, request: &Request<T>, user: Option<User>) -> ReceivedRequest {
    let text = |name: &str| request.metadata().get(name)?.to_str().ok();
    let client_id = text("audit-id").filter(|id| !id.is_empty() && id.len() <= MAX_ID_LENGTH);
    let peer = request.extensions().get::<ConnectInfo<SocketAddr>>();
    ReceivedRequest {
        audit_id: client_id.map_or_else(|| SystemRandom.uuid(), str::to_owned),
        uri: method.to_owned(),
        user,
        source_ips: source_ips(
            text("x-forwarded-for"),
            text("x-real-ip"),
            peer.map(|peer| peer.0.ip()),
        ),
        user_agent: text("user-agent").unwrap_or_default().to_owned(),
    }
}

/// Returns the audit ID to the client, like the `Audit-Id` header of REST.
pub fn add_id_to_response(trail: &AuditContext, metadata: &mut MetadataMap) {
    if let Some(id) = trail.id().and_then(|id| id.parse().ok()) {
        metadata.insert("audit-id", id);
    }
}

/// Records a call that failed authentication.
pub fn authentication_failed<T>(
    auditor: &Auditor,
    method: &str,
    request: &Request<T>,
    status: &Status,
) {
    let has_token = request.metadata().contains_key("authorization");
    let message = if has_token {
        "Authentication failed, attempted: bearer"
    } else {
        "Authentication failed, no credentials provided"
    };
    let about = || AuditAttributes { verb: "post".into(), target: None };
    let trail = auditor.begin_unknown(received(method, request, None));
    trail.record_unauthenticated(about, status, message);
}
