//! ServiceAccount tokens for the pods of this node. They are requested over the session's connection, kept in memory and
//! renewed before they expire (upstream `pkg/kubelet/token`), and when the cluster rotates its keys.
//!
//! Files are not written here: a volume takes what is kept (`pod::volumes`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{Pod, ServiceAccountTokenProjection};
use kontiki_base::random::Random;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_proto::node::node_service_client::NodeServiceClient;
use kontiki_proto::node::{RequestTokenRequest, RequestTokenResponse};
use parking_lot::Mutex;
use tonic::transport::Channel;

use crate::config::Identity;
use crate::mirror::Touched;
use crate::node::Node;
use crate::pod::PodExt as _;
use crate::pods::Pods;

/// The time after which a token is renewed even if it is valid for longer.
const LONGEST_USE_MS: u64 = 24 * 3600 * 1000;
/// The maximum random delay of a renewal, because many tokens may have been issued at the same time.
const JITTER_MS: u64 = 10_000;
/// Pause after a renewal that failed.
const RETRY_MS: u64 = 30_000;
/// Longest wait for an answer.
const ANSWER: Duration = Duration::from_secs(10);
/// The lifetime of a token if its volume does not specify one (the API's default).
const DEFAULT_S: i64 = 3600;
/// How long a step of a rotation waits for the pods' new tokens. Some may never come, for instance if the account is deleted.
const ROTATION_WAIT: Duration = Duration::from_secs(30);
const ROTATION_POLL: Duration = Duration::from_millis(100);

/// Who issues tokens: a server, or a test.
pub trait Issuer: Send + Sync {
    /// One token.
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

/// The tokens of this node's pods, and the way to more of them.
#[derive(Default)]
pub struct Tokens {
    issuer: Mutex<Option<Arc<dyn Issuer>>>,
    kept: Mutex<BTreeMap<Wanted, Kept>>,
    /// The digest of the cluster's authorities. It changes with each step of a rotation, which also replaces the tokens' key.
    authorities: Mutex<Arc<str>>,
}

/// What a token is asked for: the pod's uid first, so that a pod's tokens lie together.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Wanted {
    pod_uid: String,
    audience: String,
    expiration_s: i64,
}

#[derive(Debug, Clone)]
struct Kept {
    token: String,
    expires_ms: u64,
    renew_at_ms: u64,
    /// When it was requested, by this node's clock.
    requested_ms: u64,
    /// `Tokens::authorities` at that time.
    authorities: Arc<str>,
}

impl Wanted {
    fn of(pod: &Pod, projection: &ServiceAccountTokenProjection) -> Self {
        Self {
            pod_uid: pod.uid().to_owned(),
            audience: projection.audience.clone().unwrap_or_default(),
            expiration_s: projection.expiration_seconds.unwrap_or(DEFAULT_S),
        }
    }

    fn request(&self, pod: &Pod) -> RequestTokenRequest {
        let account = pod.spec().service_account_name.as_deref();
        let account = account.filter(|name| !name.is_empty()).unwrap_or("default");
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

impl Tokens {
    /// A session has been opened: future requests use its connection.
    pub fn connected(&self, issuer: impl Issuer + 'static) {
        *self.issuer.lock() = Some(Arc::new(issuer));
    }

    /// The session is over.
    pub fn disconnected(&self) {
        *self.issuer.lock() = None;
    }

    /// The pod is gone.
    pub fn forget(&self, pod_uid: &str) {
        self.kept
            .lock()
            .retain(|wanted, _| wanted.pod_uid != pod_uid);
    }

    /// The token that a volume of the pod shows; none before [`Tokens::prepare`] fetched it.
    pub fn get(&self, pod: &Pod, projection: &ServiceAccountTokenProjection) -> Option<String> {
        let kept = self.kept.lock();
        kept.get(&Wanted::of(pod, projection))
            .map(|kept| kept.token.clone())
    }

    /// When the first of a pod's tokens is to be renewed, in Unix milliseconds; none while there is none.
    pub fn renew_at_ms(&self, pod: &Pod) -> Option<u64> {
        let kept = self.kept.lock();
        let of_pod = kept
            .iter()
            .filter(|(wanted, _)| wanted.pod_uid == pod.uid());
        of_pod.map(|(_, kept)| kept.renew_at_ms).min()
    }

    /// Whether the clock has been set back since one of the pod's tokens was requested. Such a token may not be valid yet.
    pub fn has_from_future(&self, pod: &Pod, now_ms: u64) -> bool {
        let kept = self.kept.lock();
        kept.iter()
            .any(|(wanted, kept)| kept.requested_ms > now_ms && wanted.pod_uid == pod.uid())
    }

    /// Fetches missing tokens for the pod's volumes, and renews those that are due. Fails, with the name of the first volume,
    /// only if a token is missing: a failed renewal is retried later while the old token is still valid.
    pub async fn prepare(&self, node: &Node, pod: &Pod) -> Result<(), String> {
        let mut all = Ok(());
        for (volume, projection) in projections(pod) {
            let wanted = Wanted::of(pod, projection);
            let kept = self.kept.lock().get(&wanted).cloned();
            let now_ms = node.now_ms();
            let is_good = |kept: &Kept| {
                (kept.requested_ms..kept.renew_at_ms).contains(&now_ms)
                    && kept.authorities == *self.authorities.lock()
            };
            if kept.as_ref().is_some_and(is_good) {
                continue;
            }
            let fetched = self.fetch(node, pod, &wanted).await;
            match (fetched, kept) {
                (Ok(fresh), _) => {
                    self.kept.lock().insert(wanted, fresh);
                }
                (Err(why), Some(kept)) if now_ms < kept.expires_ms => {
                    tracing::warn!(
                        why,
                        pod = pod.name(),
                        "a token cannot be renewed; trying again"
                    );
                    self.postpone(&wanted, now_ms + RETRY_MS);
                }
                (Err(why), kept) => {
                    self.postpone(&wanted, now_ms + RETRY_MS);
                    let what = match kept {
                        Some(_) => "token expired and refresh failed",
                        None => "failed to fetch token",
                    };
                    all = all.and(Err(format!("volume \"{volume}\" : {what}: {why}")));
                }
            }
        }
        all
    }

    /// A new token, which is not kept, and when it ends in Unix milliseconds.
    pub async fn fresh(
        &self,
        node: &Node,
        pod: &Pod,
        projection: &ServiceAccountTokenProjection,
    ) -> Result<(String, u64), String> {
        let fetched = self.fetch(node, pod, &Wanted::of(pod, projection)).await;
        let fetched = fetched.map_err(|why| format!("failed to fetch token: {why}"))?;
        Ok((fetched.token, fetched.expires_ms))
    }

    /// Whether a pod that has not finished holds a token from before the last step of a rotation.
    fn has_outdated(&self, node: &Node) -> bool {
        let (pods, authorities) = (node.pods(), self.authorities.lock().clone());
        let is_running = |uid: &String| {
            pods.get(uid).is_some_and(|pod| {
                let phase = pod.status.as_ref().and_then(|it| it.phase.as_deref());
                !matches!(phase, Some("Succeeded" | "Failed"))
            })
        };
        let kept = self.kept.lock();
        kept.iter()
            .any(|(wanted, kept)| kept.authorities != authorities && is_running(&wanted.pod_uid))
    }

    fn postpone(&self, wanted: &Wanted, until_ms: u64) {
        if let Some(kept) = self.kept.lock().get_mut(wanted) {
            kept.renew_at_ms = until_ms;
        }
    }

    async fn fetch(&self, node: &Node, pod: &Pod, wanted: &Wanted) -> Result<Kept, String> {
        let issuer = self.issuer.lock().clone();
        let issuer = issuer.ok_or("no server is reachable")?;
        let (requested_ms, authorities) = (node.now_ms(), self.authorities.lock().clone());
        let answer = tokio::time::timeout(ANSWER, issuer.issue(wanted.request(pod))).await;
        let answer = answer.map_err(|_| "the server does not answer")?;
        let issued = answer.map_err(|status| status.message().to_owned())?;
        let expires_ms = u64::try_from(issued.expires_unix_ms).unwrap_or_default();
        // If the replica's clock is ahead, its date would postpone the renewal.
        let life_ms = wanted.expiration_s.unsigned_abs().saturating_mul(1000);
        let latest_end_ms = expires_ms.min(node.now_ms().saturating_add(life_ms));
        Ok(Kept {
            token: issued.token,
            expires_ms,
            renew_at_ms: renewal(latest_end_ms, wanted.expiration_s, &*node.random),
            requested_ms,
            authorities,
        })
    }
}

/// Replaces the pods' tokens when the cluster's authorities change. The node's certificate follows afterwards: its renewal tells
/// the cluster that this node is ready for the next step, which may retire the old key of the tokens.
pub(crate) fn follow_authorities(node: &Arc<Node>, pods: &Pods, tls: &Identity, digest: String) {
    let digest: Arc<str> = digest.into();
    if std::mem::replace(&mut *node.tokens.authorities.lock(), digest.clone()) == digest {
        return;
    }
    pods.assigned(Touched {
        config: true,
        ..Touched::default()
    });
    let (node, tls) = (Arc::clone(node), tls.clone());
    spawn(TaskKind::Agent, async move {
        let replaced = async {
            while node.tokens.has_outdated(&node) {
                tokio::time::sleep(ROTATION_POLL).await;
            }
        };
        if tokio::time::timeout(ROTATION_WAIT, replaced).await.is_err() {
            tracing::warn!("some pods keep tokens from before the rotation for now");
        }
        tls.publish(&node.tokens.authorities.lock());
    });
}

/// After four fifths of its life, or a day.
fn renewal(expires_ms: u64, life_s: i64, random: &dyn Random) -> u64 {
    let life_ms = life_s.unsigned_abs().saturating_mul(1000);
    let use_ms = (life_ms / 5 * 4).min(LONGEST_USE_MS);
    let issued_ms = expires_ms.saturating_sub(life_ms);
    (issued_ms + use_ms).saturating_sub(random.below(JITTER_MS))
}

/// The used volumes of the pod that show tokens, by name.
fn projections(pod: &Pod) -> impl Iterator<Item = (&str, &ServiceAccountTokenProjection)> {
    let volumes = pod.used_volumes().into_iter();
    volumes.flat_map(|volume| {
        let projected = volume.projected.iter();
        let sources = projected.flat_map(|projected| projected.sources.iter().flatten());
        sources.filter_map(|source| {
            Some((volume.name.as_str(), source.service_account_token.as_ref()?))
        })
    })
}

#[cfg(test)]
mod tests {
    use kontiki_base::random::SeededRandom;

    use super::*;

    #[test]
    fn tokens_are_renewed_after_four_fifths_of_their_life_or_a_day() {
        let random = SeededRandom::new(1);
        let within =
            |at_ms: u64, wanted_ms: u64| at_ms <= wanted_ms && at_ms + JITTER_MS > wanted_ms;
        let hour_ms = 3_600_000;
        let now_ms = 1_000_000_000;
        assert!(within(
            renewal(now_ms + hour_ms, 3600, &random),
            now_ms + 2_880_000
        ));
        let week_ms = 7 * 24 * hour_ms;
        let at_ms = renewal(now_ms + week_ms, 7 * 24 * 3600, &random);
        assert!(within(at_ms, now_ms + 24 * hour_ms));
    }
}
