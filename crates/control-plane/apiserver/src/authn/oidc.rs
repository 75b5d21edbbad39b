//! Authentication with the ID tokens of OpenID Connect providers, configured by Kubernetes'
//! `AuthenticationConfiguration`.
//!
//! ```text
//! token ─ `iss` selects the issuer ─ signature (`jws`, with the keys of `provider`) ─ times, audience ─ `mapping` ─▶ user
//! ```
//!
//! Verifying a token needs no request to the provider: its keys are fetched in the background.

mod config;
mod jws;
mod mapping;
mod provider;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub use config::ConfigError;
use jws::Token;
use mapping::Mapping;
use parking_lot::RwLock;
use provider::Provider;
use serde_json::Value;

use crate::request::User;

/// How far the provider's clock may be ahead of this replica's, in seconds.
const NOT_BEFORE_LEEWAY_S: f64 = 60.0;

/// Why a token of a configured issuer is rejected. The messages never contain the token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Rejection {
    #[error("the signing algorithm {0:?} is not supported")]
    Algorithm(String),
    #[error("the signature matches none of the provider's keys")]
    Signature,
    #[error("the provider's keys have not been fetched yet. See the replica's log for the cause.")]
    NoKeys,
    #[error("the token has expired, according to this replica's clock")]
    Expired,
    #[error("the token is not valid yet, according to this replica's clock")]
    NotYetValid,
    #[error("the token's audience is not among the configured audiences")]
    Audience,
    #[error("claim {name:?} {problem}")]
    Claim { name: String, problem: &'static str },
    #[error("{field}: {message}")]
    Rule { field: String, message: String },
}

impl Rejection {
    fn is_unknown_key(&self) -> bool {
        matches!(self, Self::Signature | Self::NoKeys)
    }

    fn claim(name: &str, problem: &'static str) -> Self {
        let name = name.to_owned();
        Self::Claim { name, problem }
    }
}

/// The issuers whose tokens are accepted. They can be replaced at any time.
#[derive(Default)]
pub struct OidcIssuers(RwLock<Vec<Arc<Issuer>>>);

struct Issuer {
    provider: Arc<Provider>,
    audiences: Vec<String>,
    mapping: Mapping,
    /// The second in which a rejection was last logged.
    logged_unix_s: AtomicU64,
}

impl OidcIssuers {
    /// Checks an `AuthenticationConfiguration` without contacting its providers.
    pub fn validate(configuration: Value) -> Result<(), ConfigError> {
        config::parse(configuration).map(drop)
    }

    /// Removes all issuers.
    pub fn clear(&self) {
        self.0.write().clear();
    }

    /// Replaces the issuers by those of an `AuthenticationConfiguration`; an invalid one changes
    /// nothing. It does not wait for any provider.
    pub fn load(&self, configuration: Value) -> Result<(), ConfigError> {
        let configured = config::parse(configuration)?;
        let mut issuers = self.0.write();
        let build = |entry: config::Authenticator| {
            // Keeping the keys lets users log in after a reload even while their provider is down.
            let mut providers = issuers.iter().map(|issuer| &issuer.provider);
            let running = providers.find(|existing| existing.source == entry.source).cloned();
            Arc::new(Issuer {
                provider: running.unwrap_or_else(|| Arc::new(Provider::start(entry.source))),
                audiences: entry.audiences,
                mapping: entry.mapping,
                logged_unix_s: AtomicU64::new(0),
            })
        };
        *issuers = configured.into_iter().map(build).collect();
        Ok(())
    }

    /// The user of a token. Returns `None` if it is not a token of a configured issuer.
    pub(crate) fn verify(&self, token: &str, now_unix_ms: u64) -> Option<Result<User, Rejection>> {
        let (issuer, token) = self.find(token)?;
        let outcome = issuer.verify(&token, now_unix_ms);
        // An unknown key is not logged here. `refresh_keys_for` logs it after checking that the
        // provider has not just rotated its keys.
        if let Err(rejection) = &outcome
            && !rejection.is_unknown_key()
        {
            issuer.log(rejection, now_unix_ms);
        }
        Some(outcome)
    }

    /// Fetches the provider's keys again if none of the known ones signed the token, because the
    /// provider may have rotated them. Returns whether that has brought the missing key.
    pub(crate) async fn refresh_keys_for(&self, token: &str, now_unix_ms: u64) -> bool {
        let Some((issuer, token)) = self.find(token) else {
            return false;
        };
        let unknown_key = || {
            let rejection = token.verify(&issuer.provider.keys()).err();
            rejection.filter(Rejection::is_unknown_key)
        };
        if unknown_key().is_none() {
            return false;
        }
        issuer.provider.refresh().await;
        let rejection = unknown_key().inspect(|rejection| issuer.log(rejection, now_unix_ms));
        rejection.is_none()
    }

    fn find<'a>(&self, token: &'a str) -> Option<(Arc<Issuer>, Token<'a>)> {
        if self.0.read().is_empty() {
            return None;
        }
        let token = Token::parse(token)?;
        let named = match token.claims["iss"].as_str()? {
            // Google leaves out the scheme in some tokens, which Kubernetes' OIDC library also
            // allows.
            "accounts.google.com" => "https://accounts.google.com",
            other => other,
        };
        let issuers = self.0.read();
        let issuer = issuers.iter().find(|issuer| issuer.provider.source.issuer == named);
        Some((Arc::clone(issuer?), token))
    }
}

impl Issuer {
    /// Anybody can send tokens, so this logs at most one line per second.
    fn log(&self, rejection: &Rejection, now_unix_ms: u64) {
        let now_s = now_unix_ms / 1000;
        if self.logged_unix_s.swap(now_s, Ordering::Relaxed) != now_s {
            let issuer = &self.provider.source.issuer;
            tracing::info!(issuer, "rejected an OIDC token: {rejection}");
        }
    }

    fn verify(&self, token: &Token<'_>, now_unix_ms: u64) -> Result<User, Rejection> {
        token.verify(&self.provider.keys())?;
        check_times(&token.claims, now_unix_ms)?;
        let is_ours = |audience: &Value| self.audiences.iter().any(|ours| audience == ours);
        let is_for_us = match &token.claims["aud"] {
            Value::Array(audiences) => audiences.iter().any(is_ours),
            audience => is_ours(audience),
        };
        if !is_for_us {
            return Err(Rejection::Audience);
        }
        self.mapping.user(&token.claims)
    }
}

fn check_times(claims: &Value, now_unix_ms: u64) -> Result<(), Rejection> {
    let now_s = now_unix_ms as f64 / 1000.0;
    let time = |name| {
        let seconds = claims[name].as_f64();
        seconds.ok_or_else(|| Rejection::claim(name, "is missing or not a number"))
    };
    if time("exp")? <= now_s {
        return Err(Rejection::Expired);
    }
    if !claims["nbf"].is_null() && time("nbf")? > now_s + NOT_BEFORE_LEEWAY_S {
        return Err(Rejection::NotYetValid);
    }
    Ok(())
}
