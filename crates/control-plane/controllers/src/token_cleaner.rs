//! Deletes expired bootstrap tokens (upstream's `token-cleaner`).

use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::Timestamp;

use crate::plan::Plan;
use crate::view::View;
use crate::{Controller, Error, Watch, WorkKey};

const NAMESPACE: &str = "kube-system";
const TYPE: &str = "bootstrap.kubernetes.io/token";
/// Field of the Secret with the moment.
const EXPIRATION: &str = "expiration";

/// The controller. Its keys are Secrets.
pub struct TokenCleaner;

impl Controller for TokenCleaner {
    fn name(&self) -> &'static str {
        "token-cleaner-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        &[Watch {
            resource: "secrets",
            map: |_, secret| {
                let is_token = &*secret.key.namespace == NAMESPACE
                    && secret.header.field("type") == Some(TYPE);
                is_token.then(|| WorkKey::of(secret)).into_iter().collect()
            },
        }]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::none();
        let secret = view.get::<Secret>(&key.namespace, &key.name)?;
        let Some(secret) = secret.filter(|secret| !secret.object.header.deleting) else {
            return Ok(plan);
        };
        match secret.data.as_ref().and_then(|data| data.get(EXPIRATION)) {
            Some(text) if !text.0.is_empty() => match due_ms(&text.0) {
                Some(due) if due > view.now_ms => plan.requeue_after_ms(due - view.now_ms),
                _ => plan.delete(&secret.object),
            },
            _ => {} // it never ends
        }
        Ok(plan)
    }
}

/// None for what is no time: such a token is over, too.
fn due_ms(text: &[u8]) -> Option<u64> {
    let time: Timestamp = std::str::from_utf8(text).ok()?.parse().ok()?;
    u64::try_from(time.as_millisecond()).ok()
}

#[cfg(test)]
mod tests {
    use super::due_ms;

    #[test]
    fn moments_are_read_as_users_write_them() {
        assert_eq!(due_ms(b"1970-01-01T00:00:10Z"), Some(10_000));
        assert_eq!(due_ms(b"1970-01-01T01:00:10+01:00"), Some(10_000));
        assert_eq!(due_ms(b"tomorrow"), None);
    }
}
