//! Decides whether a client may use the kubelet port, by asking a replica: first who the client is,
//! and then whether that user may access the path's subresource of this Node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use http::Method;
use k8s_openapi::api::authentication::v1::UserInfo;
use kontiki_agent_core::api_client::{ApiClient, Error};
use parking_lot::Mutex;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::http_api::is_below;

/// How long a permission is remembered (the kubelet's time for tokens).
pub(super) const ALLOWED_TTL: Duration = Duration::from_secs(120);
const REFUSED_TTL: Duration = Duration::from_secs(10);
pub(super) const MAX_DECISIONS: usize = 256;
/// Limits the load that clients with invalid tokens can put on the control plane.
const MAX_CONCURRENT_REVIEWS: usize = 4;

/// The subresources of `nodes` that give access to a path and to those below it. Any one of them is
/// enough, and all other paths need `proxy`.
const SUBRESOURCES: [(&str, &[&str]); 7] = [
    ("/metrics", &["metrics"]),
    ("/stats", &["stats"]),
    ("/logs", &["log"]),
    ("/pods", &["pods", "proxy"]),
    ("/runningpods", &["pods", "proxy"]),
    ("/healthz", &["healthz", "proxy"]),
    ("/configz", &["configz", "proxy"]),
];

pub(super) enum Credential {
    Token(String),
    /// A certificate in DER whose signature has been verified.
    Certificate(Vec<u8>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Decision {
    Allowed,
    Unauthenticated,
    /// With the message for the client.
    Forbidden(String),
}

/// The control plane, or a fake in tests.
pub(super) trait Reviewer: Send + Sync + 'static {
    /// The user of a credential; `None` if the credential is not valid.
    fn user(
        &self,
        credential: &Credential,
    ) -> impl Future<Output = Result<Option<UserInfo>, Error>> + Send;

    /// Evaluates the spec of a SubjectAccessReview.
    fn is_allowed(&self, spec: Value) -> impl Future<Output = Result<bool, Error>> + Send;
}

impl Reviewer for ApiClient {
    async fn user(&self, credential: &Credential) -> Result<Option<UserInfo>, Error> {
        match credential {
            Credential::Token(token) => {
                let spec = json!({"token": token});
                let status = self
                    .review("authentication.k8s.io", "TokenReview", "tokenreviews", spec)
                    .await?;
                if status["authenticated"] != true {
                    return Ok(None);
                }
                Ok(Some(kontiki_base::json::from_value(&status["user"])?))
            }
            Credential::Certificate(der) => {
                let found = self.review_certificate(der.clone().into()).await?;
                Ok((!found.username.is_empty()).then(|| UserInfo {
                    username: Some(found.username),
                    groups: Some(found.groups),
                    ..UserInfo::default()
                }))
            }
        }
    }

    async fn is_allowed(&self, spec: Value) -> Result<bool, Error> {
        let group = "authorization.k8s.io";
        let resource = "subjectaccessreviews";
        Ok(self.review(group, "SubjectAccessReview", resource, spec).await?["allowed"] == true)
    }
}

/// The hash of a credential, the verb and the subresources.
type Key = ([u8; 32], &'static str, &'static [&'static str]);

pub(super) struct AccessControl<R> {
    node_name: String,
    reviewer: Arc<R>,
    /// The cached decisions, each with the time at which it expires.
    decisions: Mutex<BTreeMap<Key, (Instant, Decision)>>,
    reviews: Semaphore,
}

impl<R: Reviewer> AccessControl<R> {
    pub(super) fn new(node_name: String, reviewer: Arc<R>) -> Self {
        let reviews = Semaphore::new(MAX_CONCURRENT_REVIEWS);
        Self { node_name, reviewer, decisions: Mutex::default(), reviews }
    }

    pub(super) async fn decide(
        &self,
        credential: &Credential,
        method: &Method,
        path: &str,
    ) -> Result<Decision, Error> {
        let verb = verb(method);
        let subresources = subresources(path);
        let key = (hash(credential), verb, subresources);
        if let Some(decision) = self.cached(&key) {
            return Ok(decision);
        }
        let _permit = self.reviews.acquire().await;
        let decision = self.review(credential, verb, subresources).await?;
        self.remember(key, decision.clone());
        Ok(decision)
    }

    async fn review(
        &self,
        credential: &Credential,
        verb: &str,
        subresources: &[&str],
    ) -> Result<Decision, Error> {
        let Some(user) = self.reviewer.user(credential).await? else {
            return Ok(Decision::Unauthenticated);
        };
        let name = user.username.unwrap_or_default();
        let uid = user.uid.unwrap_or_default();
        let groups = user.groups.unwrap_or_default();
        let extra = user.extra.unwrap_or_default();
        for subresource in subresources {
            let spec = json!({
                "user": name, "uid": uid, "groups": groups, "extra": extra,
                "resourceAttributes": {
                    "verb": verb, "version": "v1", "resource": "nodes",
                    "subresource": subresource, "name": self.node_name,
                },
            });
            if self.reviewer.is_allowed(spec).await? {
                return Ok(Decision::Allowed);
            }
        }
        Ok(Decision::Forbidden(format!(
            "Forbidden (user={name}, verb={verb}, resource=nodes, subresource(s)=[{}])\n",
            subresources.join(" ")
        )))
    }

    fn cached(&self, key: &Key) -> Option<Decision> {
        let decisions = self.decisions.lock();
        let (expiry, decision) = decisions.get(key)?;
        (Instant::now() < *expiry).then(|| decision.clone())
    }

    fn remember(&self, key: Key, decision: Decision) {
        let now = Instant::now();
        let mut decisions = self.decisions.lock();
        decisions.retain(|_, (expiry, _)| now < *expiry);
        if decisions.len() >= MAX_DECISIONS {
            // Refusals go first, so that invalid tokens do not displace the scrapers' permissions.
            let least_useful = decisions
                .iter()
                .min_by_key(|(_, (expiry, decision))| (*decision == Decision::Allowed, *expiry))
                .map(|(key, _)| *key);
            decisions.retain(|key, _| Some(*key) != least_useful);
        }
        let ttl = if decision == Decision::Allowed { ALLOWED_TTL } else { REFUSED_TTL };
        decisions.insert(key, (now + ttl, decision));
    }
}

/// The kind is part of the hash, because a certificate is public and must not work as a token.
fn hash(credential: &Credential) -> [u8; 32] {
    let (kind, bytes) = match credential {
        Credential::Token(token) => (b't', token.as_bytes()),
        Credential::Certificate(der) => (b'c', der.as_slice()),
    };
    Sha256::new().chain_update([kind]).chain_update(bytes).finalize().into()
}

fn verb(method: &Method) -> &'static str {
    match *method {
        Method::GET | Method::HEAD => "get",
        Method::PUT => "update",
        Method::PATCH => "patch",
        Method::DELETE => "delete",
        _ => "create",
    }
}

fn subresources(path: &str) -> &'static [&'static str] {
    match SUBRESOURCES.into_iter().find(|(parent, _)| is_below(path, parent)) {
        Some((_, subresources)) => subresources,
        None => &["proxy"],
    }
}
