//! Keeps the signing keys of one provider up to date in the background, by OpenID Connect
//! Discovery.
//!
//! While the provider is unreachable, the last keys stay in use and no request waits for it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, HeaderValue, LOCATION};
use http::{HeaderMap, Method};
use kontiki_base::metrics::METRICS;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_outbound::{self as outbound, Proxies, Trust, direct};
use serde_json::Value;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use url::Url;

use super::jws::Key;

/// Time between fetches, and so the longest time for which a withdrawn key is still accepted.
const REFRESH_PERIOD: Duration = Duration::from_secs(300);
/// Time until the next fetch after one that failed.
const RETRY_PERIOD: Duration = Duration::from_secs(10);
/// The shortest time between fetches. Anybody can cause one, by sending a token with an unknown
/// key.
const FETCH_GAP: Duration = Duration::from_secs(2);
/// The longest time for fetching both documents.
const FETCH_TIMEOUT: Duration = Duration::from_secs(20);
/// The longest time that a request waits for new keys.
const REFRESH_WAIT: Duration = Duration::from_secs(5);
const DOCUMENT_BYTES: usize = 1 << 20;
const REDIRECTS: usize = 5;

/// Where an issuer's keys come from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Source {
    /// The `iss` of its tokens.
    pub(super) issuer: String,
    pub(super) discovery_url: Url,
    pub(super) trust: Trust,
}

/// A provider's current keys. Dropping it stops the fetching.
pub(super) struct Provider {
    pub(super) source: Source,
    state: watch::Receiver<State>,
    refresh_requested: Arc<Notify>,
    fetching: JoinHandle<()>,
}

#[derive(Default)]
struct State {
    keys: Arc<Vec<Key>>,
    /// Why the last fetch failed, if it did.
    error: Option<String>,
}

#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error("GET {0}: {1}")]
    Request(Url, outbound::Error),
    #[error("GET {0}: {1}")]
    Response(Url, String),
    #[error("no response within {FETCH_TIMEOUT:?}")]
    Timeout,
}

impl Provider {
    pub(super) fn start(source: Source) -> Self {
        let (sender, state) = watch::channel(State::default());
        let refresh_requested = Arc::new(Notify::new());
        let fetching = keep_fetching(source.clone(), sender, Arc::clone(&refresh_requested));
        Self { source, state, refresh_requested, fetching: spawn(TaskKind::Housekeeping, fetching) }
    }

    /// A provider that fetches nothing.
    #[cfg(test)]
    pub(super) fn with_keys(source: Source, keys: Vec<Key>) -> Self {
        let (_, state) = watch::channel(State { keys: Arc::new(keys), error: None });
        let fetching = spawn(TaskKind::Housekeeping, async {});
        Self { source, state, refresh_requested: Arc::default(), fetching }
    }

    pub(super) fn keys(&self) -> Arc<Vec<Key>> {
        Arc::clone(&self.state.borrow().keys)
    }

    /// Asks for a fetch, and waits for it unless the provider is known to be down.
    pub(super) async fn refresh(&self) {
        let mut state = self.state.clone();
        let is_down = state.borrow_and_update().error.is_some();
        self.refresh_requested.notify_one();
        if !is_down {
            let _ = timeout(REFRESH_WAIT, state.changed()).await;
        }
    }
}

impl Drop for Provider {
    fn drop(&mut self) {
        self.fetching.abort();
    }
}

async fn keep_fetching(
    source: Source,
    state: watch::Sender<State>,
    refresh_requested: Arc<Notify>,
) {
    let issuer = &source.issuer;
    loop {
        let fetched = timeout(FETCH_TIMEOUT, fetch_keys(&source)).await;
        let period = match fetched.unwrap_or(Err(FetchError::Timeout)) {
            Ok(keys) => {
                let n_keys = keys.len();
                let keys = Arc::new(keys);
                let before = state.send_replace(State { keys, error: None });
                if before.keys.is_empty() || before.error.is_some() {
                    tracing::info!(issuer, n_keys, "fetched the OIDC provider's keys");
                }
                REFRESH_PERIOD
            }
            Err(error) => {
                METRICS.oidc_key_fetch_failures_total.inc();
                let message = Some(error.to_string());
                if state.borrow().error != message {
                    tracing::warn!(issuer, "cannot fetch the OIDC provider's keys: {error}");
                }
                state.send_modify(|state| state.error = message);
                RETRY_PERIOD
            }
        };
        sleep(FETCH_GAP).await;
        let _ = timeout(period, refresh_requested.notified()).await;
    }
}

async fn fetch_keys(source: &Source) -> Result<Vec<Key>, FetchError> {
    let url = &source.discovery_url;
    let discovery = get_json(url, &source.trust).await?;
    let invalid = |url: &Url, message: String| FetchError::Response(url.clone(), message);
    let named = &discovery["issuer"];
    if *named != source.issuer {
        let message =
            format!("the provider's issuer is {named}. Set issuer.url to exactly this value.");
        return Err(invalid(url, message));
    }
    let keys_url = discovery["jwks_uri"].as_str().map(Url::parse);
    let Some(Ok(keys_url)) = keys_url else {
        return Err(invalid(url, "jwks_uri is missing or not a URL".into()));
    };
    let keys = Key::all(&get_json(&keys_url, &source.trust).await?);
    if keys.is_empty() {
        let message = "the response has no RSA, P-256 or P-384 signing key";
        return Err(invalid(&keys_url, message.into()));
    }
    Ok(keys)
}

async fn get_json(url: &Url, trust: &Trust) -> Result<Value, FetchError> {
    let proxies = Proxies::new(outbound::env_var);
    let mut url = url.clone();
    for _ in 0..=REDIRECTS {
        if url.scheme() != "https" {
            return Err(FetchError::Response(url, "only https is allowed".into()));
        }
        let failed = |error| FetchError::Request(url.clone(), error);
        let headers =
            HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static("application/json"))]);
        let response =
            direct::send(Method::GET, &url, trust, &proxies, headers, Bytes::new()).await;
        let response = response.map_err(failed)?;
        let status = response.status();
        let location = response.headers().get(LOCATION);
        let location = location.and_then(|value| url.join(value.to_str().ok()?).ok());
        if status.is_redirection()
            && let Some(location) = location
        {
            url = location;
            continue;
        }
        if !status.is_success() {
            return Err(FetchError::Response(url, status.to_string()));
        }
        let body = outbound::read_body(response.into_body(), DOCUMENT_BYTES).await;
        let body = body.map_err(failed)?;
        return serde_json::from_slice(&body)
            .map_err(|error| FetchError::Response(url, format!("invalid JSON: {error}")));
    }
    Err(FetchError::Response(url, "too many redirects".into()))
}
