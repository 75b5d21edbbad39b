//! ServiceAccount tokens for the pods of this node. They are requested over the session's
//! connection, kept in memory and renewed before they expire (upstream `pkg/kubelet/token`), and
//! when the cluster rotates its keys.
//!
//! This module writes no files: `projected` reads the cached tokens.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{Pod, ServiceAccountTokenProjection};
use kontiki_agent_core::api_client;
use kontiki_agent_core::cache::ObjectCache;
use kontiki_agent_core::node::NodeInfo;
use kontiki_agent_core::pod::PodExt as _;
use kontiki_apimachinery::pod::HasPhase as _;
use kontiki_base::random::Random;
use kontiki_base::retry::Policy;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_pki::Identity;
use kontiki_proto::node::node_service_client::NodeServiceClient;
use kontiki_proto::node::{RequestTokenRequest, RequestTokenResponse};
use parking_lot::Mutex;
use tonic::transport::Channel;

use super::projected::sources;
use super::{Error, VolumeError};

/// The time after which a token is renewed even if it is valid for longer.
const MAX_AGE_MS: u64 = 24 * 3600 * 1000;
/// The maximum random delay of a renewal, because many tokens may have been issued at the same
/// time.
const JITTER_MS: u64 = 10_000;
/// Pause after a renewal that failed.
const RETRY_MS: u64 = 30_000;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The lifetime of a token if its volume does not specify one (the API's default).
const DEFAULT_S: i64 = 3600;
/// Waits for the pods' new tokens in a step of a key rotation. Some tokens may never come, for
/// instance if their ServiceAccount has been deleted.
const WAIT_FOR_ROTATION: Policy =
    Policy::within(Duration::from_secs(30), Duration::from_millis(100));

/// Issues tokens: the server, or a fake in tests.
pub trait Issuer: Send + Sync {
    fn issue(
        &self,
        request: RequestTokenRequest,
    ) -> BoxFuture<'_, Result<RequestTokenResponse, tonic::Status>>;
}

impl Issuer for NodeServiceClient<Channel> {
    fn issue(
        &self,
        request: RequestTokenRequest,
    ) -> BoxFuture<'_, Result<RequestTokenResponse, tonic::Status>> {
        let mut client = self.clone();
        Box::pin(async move {
            let answer = client.request_token(request).await?;
            Ok(answer.into_inner())
        })
    }
}

#[derive(Default)]
pub struct TokenManager {
    issuer: Mutex<Option<Arc<dyn Issuer>>>,
    cached: Mutex<BTreeMap<TokenKey, CachedToken>>,
    /// The digest of the cluster's CA bundle. It changes with each step of a CA rotation, which
    /// also replaces the key that signs tokens.
    ca_digest: Mutex<Arc<str>>,
}

/// Identifies a token. The pod's uid comes first, so that a pod's tokens are adjacent.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct TokenKey {
    pod_uid: String,
    audience: String,
    expiration_s: i64,
}

#[derive(Debug, Clone)]
struct CachedToken {
    token: String,
    expires_ms: u64,
    renew_at_ms: u64,
    /// When it was requested, by this node's clock.
    requested_ms: u64,
    /// `TokenManager::ca_digest` at that time.
    ca_digest: Arc<str>,
}

impl TokenKey {
    fn new(pod: &Pod, projection: &ServiceAccountTokenProjection) -> Self {
        Self {
            pod_uid: pod.uid().to_owned(),
            audience: projection.audience.clone().unwrap_or_default(),
            expiration_s: projection.expiration_seconds.unwrap_or(DEFAULT_S),
        }
    }

    fn request(&self, pod: &Pod) -> RequestTokenRequest {
        let account = pod
            .spec()
            .service_account_name
            .as_deref()
            .filter(|name| !name.is_empty())
            .unwrap_or("default");
        let audience = Some(self.audience.clone()).filter(|audience| !audience.is_empty());
        RequestTokenRequest {
            namespace: pod.namespace().to_owned(),
            service_account: account.to_owned(),
            audiences: audience.into_iter().collect(),
            expiration_seconds: self.expiration_s,
            pod_name: pod.name().to_owned(),
            pod_uid: self.pod_uid.clone(),
        }
    }
}

impl TokenManager {
    pub fn connected(&self, issuer: impl Issuer + 'static) {
        *self.issuer.lock() = Some(Arc::new(issuer));
    }

    pub fn disconnected(&self) {
        *self.issuer.lock() = None;
    }

    /// Drops the tokens of a pod that is gone.
    pub fn forget(&self, pod_uid: &str) {
        self.cached.lock().retain(|key, _| key.pod_uid != pod_uid);
    }

    /// The token of a projection, or `None` before [`TokenManager::prepare`] has fetched it.
    pub fn get(&self, pod: &Pod, projection: &ServiceAccountTokenProjection) -> Option<String> {
        let key = TokenKey::new(pod, projection);
        Some(self.cached.lock().get(&key)?.token.clone())
    }

    /// When the first of a pod's tokens is to be renewed, in Unix milliseconds; none while there is
    /// none.
    pub fn renew_at_ms(&self, pod: &Pod) -> Option<u64> {
        let cached = self.cached.lock();
        let pod_tokens = cached.iter().filter(|(key, _)| key.pod_uid == pod.uid());
        pod_tokens.map(|(_, cached)| cached.renew_at_ms).min()
    }

    /// Whether the clock has been set back since one of the pod's tokens was requested. Such a
    /// token may not be valid yet.
    pub fn has_token_from_future(&self, pod: &Pod, now_ms: u64) -> bool {
        let cached = self.cached.lock();
        cached.iter().any(|(key, cached)| cached.requested_ms > now_ms && key.pod_uid == pod.uid())
    }

    /// Fetches missing tokens for the pod's volumes, and renews those that are due. Fails, with the
    /// name of the first volume, only if a token is missing: a failed renewal is retried later
    /// while the old token is still valid.
    pub async fn prepare(&self, node: &NodeInfo, pod: &Pod) -> Result<(), VolumeError> {
        let mut all = Ok(());
        for (volume, projection) in sources(pod, |it| it.service_account_token.as_ref()) {
            let key = TokenKey::new(pod, projection);
            let cached = self.cached.lock().get(&key).cloned();
            let now_ms = node.now_ms();
            let is_fresh = |cached: &CachedToken| {
                (cached.requested_ms..cached.renew_at_ms).contains(&now_ms)
                    && cached.ca_digest == *self.ca_digest.lock()
            };
            if cached.as_ref().is_some_and(is_fresh) {
                continue;
            }
            let fetched = self.fetch(node, pod, &key).await;
            match (fetched, cached) {
                (Ok(fresh), _) => {
                    self.cached.lock().insert(key, fresh);
                }
                (Err(error), Some(cached)) if now_ms < cached.expires_ms => {
                    tracing::warn!(%error, pod = pod.name(), "failed to renew a token; retrying");
                    self.postpone(&key, now_ms + RETRY_MS);
                }
                (Err(error), cached) => {
                    self.postpone(&key, now_ms + RETRY_MS);
                    let error = match cached {
                        Some(_) => Error::RefreshToken(error),
                        None => Error::FetchToken(error),
                    };
                    all = all.and(Err(VolumeError::new(volume, error)));
                }
            }
        }
        all
    }

    /// Fetches a token without caching it. Also returns its expiry in Unix milliseconds.
    pub(crate) async fn fresh(
        &self,
        node: &NodeInfo,
        pod: &Pod,
        projection: &ServiceAccountTokenProjection,
    ) -> Result<(String, u64), api_client::Error> {
        let key = TokenKey::new(pod, projection);
        let fetched = self.fetch(node, pod, &key).await?;
        Ok((fetched.token, fetched.expires_ms))
    }

    /// Whether a pod that has not finished holds a token from before the last step of a rotation.
    fn has_outdated(&self, cache: &ObjectCache) -> bool {
        let pods = cache.desired_pods();
        let ca_digest = self.ca_digest.lock().clone();
        let is_running = |uid: &String| pods.get(uid).is_some_and(|pod| !pod.phase().is_terminal());
        let cached = self.cached.lock();
        cached.iter().any(|(key, cached)| cached.ca_digest != ca_digest && is_running(&key.pod_uid))
    }

    fn postpone(&self, key: &TokenKey, until_ms: u64) {
        if let Some(cached) = self.cached.lock().get_mut(key) {
            cached.renew_at_ms = until_ms;
        }
    }

    async fn fetch(
        &self,
        node: &NodeInfo,
        pod: &Pod,
        key: &TokenKey,
    ) -> Result<CachedToken, api_client::Error> {
        let issuer = self.issuer.lock().clone();
        let issuer = issuer.ok_or(api_client::Error::Disconnected)?;
        let requested_ms = node.now_ms();
        let ca_digest = self.ca_digest.lock().clone();
        let answer = tokio::time::timeout(REQUEST_TIMEOUT, issuer.issue(key.request(pod))).await;
        let issued = answer.map_err(|_| api_client::Error::Timeout)??;
        let expires_ms = u64::try_from(issued.expires_unix_ms).unwrap_or_default();
        // If the replica's clock is ahead, its date would postpone the renewal.
        let life_ms = key.expiration_s.unsigned_abs().saturating_mul(1000);
        let latest_end_ms = expires_ms.min(node.now_ms().saturating_add(life_ms));
        Ok(CachedToken {
            token: issued.token,
            expires_ms,
            renew_at_ms: renewal(latest_end_ms, key.expiration_s, &*node.random),
            requested_ms,
            ca_digest,
        })
    }

    /// Records the digest of the cluster's CA bundle. Returns whether it has changed, in which case
    /// all pods must refresh their volumes to get new tokens. The node's certificate is renewed
    /// only after that, because its renewal tells the cluster that this node is ready for the next
    /// step of the rotation, which may retire the old signing key.
    pub fn set_ca_digest(
        self: &Arc<Self>,
        digest: String,
        cache: &Arc<ObjectCache>,
        tls: &Identity,
    ) -> bool {
        let digest: Arc<str> = digest.into();
        if std::mem::replace(&mut *self.ca_digest.lock(), digest.clone()) == digest {
            return false;
        }
        let tokens = Arc::clone(self);
        let cache = Arc::clone(cache);
        let tls = tls.clone();
        spawn(TaskKind::Agent, async move {
            let mut checks = WAIT_FOR_ROTATION.start();
            let mut is_outdated = true;
            while is_outdated && checks.next().await {
                is_outdated = tokens.has_outdated(&cache);
            }
            if is_outdated {
                tracing::warn!(
                    "timed out replacing tokens that were issued before the key rotation"
                );
            }
            tls.publish(&tokens.ca_digest.lock());
        });
        true
    }
}

/// The time at which a token is renewed: after 80% of its lifetime, or after a day.
fn renewal(expires_ms: u64, life_s: i64, random: &dyn Random) -> u64 {
    let life_ms = life_s.unsigned_abs().saturating_mul(1000);
    let use_ms = (life_ms / 5 * 4).min(MAX_AGE_MS);
    let issued_ms = expires_ms.saturating_sub(life_ms);
    (issued_ms + use_ms).saturating_sub(random.below(JITTER_MS))
}

#[cfg(test)]
mod tests {
    use kontiki_base::random::SeededRandom;

    use super::*;

    #[test]
    fn tokens_are_renewed_after_80_percent_of_their_lifetime_or_a_day() {
        let random = SeededRandom::new(1);
        let within =
            |at_ms: u64, wanted_ms: u64| at_ms <= wanted_ms && at_ms + JITTER_MS > wanted_ms;
        let hour_ms = 3_600_000;
        let now_ms = 1_000_000_000;
        assert!(within(renewal(now_ms + hour_ms, 3600, &random), now_ms + 2_880_000));
        let week_ms = 7 * 24 * hour_ms;
        let at_ms = renewal(now_ms + week_ms, 7 * 24 * 3600, &random);
        assert!(within(at_ms, now_ms + 24 * hour_ms));
    }
}
