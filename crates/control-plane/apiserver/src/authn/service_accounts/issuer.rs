//! The issuer of tokens: its name, audiences and keys, and the documents of OpenID discovery.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_queries::cluster_settings;
use parking_lot::RwLock;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::jwt::Key;
use crate::server::ApiServer;

/// The issuer in tokens unless the cluster's settings name another, and always an audience of the
/// API.
pub(crate) const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";
/// Where the public keys are served.
const JWKS_PATH: &str = "/openid/v1/jwks";

/// A key that cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not a P-256 private key in PKCS#8")]
pub struct KeyError;

/// The issuer of ServiceAccounts' tokens.
pub struct TokenIssuer {
    keys: RwLock<Keys>,
}

struct Keys {
    signing: Key,
    /// Keys that only verify, during a rotation.
    others: Vec<Key>,
}

fn key_from_pem(pem: &str) -> Result<Key, KeyError> {
    let body: String =
        pem.lines().filter(|line| !line.starts_with("-----")).map(str::trim).collect();
    Key::from_pkcs8(&STANDARD.decode(body).map_err(|_| KeyError)?)
}

impl TokenIssuer {
    /// Loads the signing key that all replicas share, from a PEM `PRIVATE KEY`.
    pub fn from_pem(pem: &str) -> Result<Self, KeyError> {
        Ok(Self::new(key_from_pem(pem)?))
    }

    /// Replaces all keys: tokens are signed with the first one, and verified with any.
    pub fn set_keys(&self, signing_pem: &str, other_pems: &[&str]) -> Result<(), KeyError> {
        let others = other_pems.iter().copied().map(key_from_pem);
        let keys =
            Keys { signing: key_from_pem(signing_pem)?, others: others.collect::<Result<_, _>>()? };
        *self.keys.write() = keys;
        Ok(())
    }

    /// Generates a key, so tokens are only valid for the life of the process.
    pub fn ephemeral() -> Self {
        Self::new(Key::generate().expect("the system's random number generator failed"))
    }

    fn new(key: Key) -> Self {
        let keys = Keys { signing: key, others: Vec::new() };
        Self { keys: RwLock::new(keys) }
    }

    pub(super) fn sign(&self, claims: &impl Serialize) -> Result<String, KeyError> {
        self.keys.read().signing.sign(claims)
    }

    pub(super) fn verify<T: DeserializeOwned>(&self, token: &str) -> Option<T> {
        let claims = self.keys.read().signing.verify(token);
        claims.or_else(|| self.verify_with_other_keys(token))
    }

    /// The claims of a token that was signed with a key that is trusted, but does not sign now.
    pub(super) fn verify_with_other_keys<T: DeserializeOwned>(&self, token: &str) -> Option<T> {
        let keys = self.keys.read();
        keys.others.iter().find_map(|key| key.verify(token))
    }

    /// The public keys (RFC 7517).
    pub fn jwks(&self) -> Value {
        let keys = self.keys.read();
        let all = std::iter::once(&keys.signing).chain(&keys.others);
        json!({"keys": all.map(Key::jwk).collect::<Vec<_>>()})
    }
}

impl ApiServer {
    /// The `iss` claim of new tokens.
    pub(crate) fn issuer_name(&self) -> String {
        let settings = cluster_settings(&self.store().snapshot());
        settings.service_account_issuer.clone()
    }

    /// The API's audiences, which are the default for new tokens. They always include the built-in
    /// issuer, so a token stays valid when the setting changes.
    pub(crate) fn api_audiences(&self) -> Vec<String> {
        let mut audiences = vec![self.issuer_name(), ISSUER.to_owned()];
        audiences.dedup();
        audiences
    }

    /// The OpenID discovery document. By default, `jwks_uri` is below the issuer, whatever address
    /// the server advertises.
    pub fn openid_configuration(&self) -> Value {
        let issuer = self.issuer_name();
        let configured =
            cluster_settings(&self.store().snapshot()).service_account_jwks_uri.clone();
        let jwks_uri =
            configured.unwrap_or_else(|| format!("{}{JWKS_PATH}", issuer.trim_end_matches('/')));
        json!({
            "issuer": issuer,
            "jwks_uri": jwks_uri,
            "response_types_supported": ["id_token"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": ["ES256"],
        })
    }
}

impl std::fmt::Debug for TokenIssuer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TokenIssuer").finish_non_exhaustive()
    }
}
