//! Deletes expired bootstrap tokens (upstream's `token-cleaner`).

use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::Timestamp;
use kontiki_base::resources::SECRETS;

use crate::framework::prelude::*;

const NAMESPACE: &str = "kube-system";
const TYPE: &str = "bootstrap.kubernetes.io/token";
/// The Secret's data key with the expiration time.
const EXPIRATION: &str = "expiration";

/// The controller has one work key for each Secret.
pub struct TokenCleaner;

impl Controller for TokenCleaner {
    fn name(&self) -> &'static str {
        "token-cleaner-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![SECRETS => if_token]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let secret = view.get::<Secret>(&key.namespace, &key.name)?;
        let Some(secret) = secret.filter(|secret| !secret.object.header.deleting) else {
            return Ok(plan);
        };
        match secret.data.as_ref().and_then(|data| data.get(EXPIRATION)) {
            Some(text) if !text.0.is_empty() => match due_ms(&text.0) {
                Some(due) if due > view.now_ms => plan.requeue_after_ms(due - view.now_ms),
                _ => plan.delete(&secret.object),
            },
            _ => {} // the token never expires
        }
        Ok(plan)
    }
}

fn if_token(_: &View<'_>, secret: &Object) -> Vec<WorkKey> {
    let is_token = &*secret.key.namespace == NAMESPACE && secret.header.field("type") == Some(TYPE);
    is_token.then(|| WorkKey::for_object(secret)).into_iter().collect()
}

/// Parses an expiration time. A token with an invalid one counts as expired.
fn due_ms(text: &[u8]) -> Option<u64> {
    let time: Timestamp = std::str::from_utf8(text).ok()?.parse().ok()?;
    u64::try_from(time.as_millisecond()).ok()
}

#[cfg(test)]
mod tests {
    use super::due_ms;

    #[test]
    fn parses_rfc3339_expiration_times() {
        assert_eq!(due_ms(b"1970-01-01T00:00:10Z"), Some(10_000));
        assert_eq!(due_ms(b"1970-01-01T01:00:10+01:00"), Some(10_000));
        assert_eq!(due_ms(b"tomorrow"), None);
    }
}
