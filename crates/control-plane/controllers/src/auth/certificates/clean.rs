//! Decides when a request can be deleted (upstream `pkg/controller/certificates/cleaner`).

use kontiki_apimachinery::time::unix_ms;
use kontiki_kinds::auth::certificate_signing_request::pem;

use super::{Request, certificate, condition_ms, is_issued};

const HOUR_MS: u64 = 3_600_000;
/// How long a request is kept after its approval, whether or not it was issued.
const APPROVED_MS: u64 = HOUR_MS;
/// How long a request is kept after it was denied or signing failed.
const DENIED_MS: u64 = HOUR_MS;
/// How long a request without any condition is kept after its creation.
const PENDING_MS: u64 = 24 * HOUR_MS;

/// When the request should be deleted, in Unix milliseconds.
pub(super) fn due_ms(request: &Request) -> Option<u64> {
    let since = |kind: &str, ms: u64| condition_ms(request, kind).map(|at_ms| at_ms + ms);
    let conditions = request.status.as_ref().and_then(|status| status.conditions.as_deref());
    let pending = match conditions {
        None | Some([]) => request.metadata.creation_timestamp.as_ref().map(unix_ms),
        Some(_) => None,
    };
    // A short-lived certificate may expire before any of the other deadlines.
    let end_s = certificate(request).and_then(pem::not_after_unix_s);
    let end_ms = end_s.map(|end_s| u64::try_from(end_s).unwrap_or(0).saturating_mul(1000));
    [
        since("Approved", APPROVED_MS),
        since("Denied", DENIED_MS),
        since("Failed", DENIED_MS),
        pending.map(|at_ms| at_ms + PENDING_MS),
        if is_issued(request) { end_ms } else { None },
    ]
    .into_iter()
    .flatten()
    .min()
}
