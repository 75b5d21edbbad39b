//! Recognises and writes the TLS Secrets of the issuer.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kontiki_queries::certificates;
use kontiki_routes::certificate::TlsCertificate;
use kontiki_routes::issuance::{ISSUED_LABEL, ISSUER_ANNOTATION};
use kontiki_state::{Key, Object};
use serde_json::{Value, json};

use crate::cluster::{object_or_new, secret_data};
use crate::{Error, digest};

/// The digest of the Secret's name and chain. `kubectl apply`, cert-manager and tools that copy
/// Secrets all keep the label, so the label alone does not show who wrote the certificate.
const CONTENT_ANNOTATION: &str = "kontiki.io/content-digest";
/// The [`request_digest`] for which the certificate was issued.
const REQUEST_ANNOTATION: &str = "kontiki.io/request-digest";

/// Identifies an authority and a set of hosts. A certificate is replaced when either changes.
pub fn request_digest(authority: &str, hosts: &BTreeSet<String>) -> String {
    digest(std::iter::once(authority).chain(hosts.iter().map(String::as_str)))
}

/// A new certificate with its key.
pub struct Issued {
    /// `local`, or the URL of an ACME directory.
    pub issuer: String,
    pub request_digest: String,
    pub chain_pem: String,
    pub key_pem: String,
    /// The local authority's certificate.
    pub ca_pem: Option<String>,
    pub not_after_ms: u64,
}

impl Issued {
    /// Checks that the certificate can be served.
    pub fn new(
        issuer: &str,
        request_digest: String,
        chain_pem: String,
        key_pem: String,
    ) -> Result<Self, Error> {
        let parsed = TlsCertificate::from_pem(chain_pem.as_bytes(), key_pem.as_bytes())?;
        let (issuer, not_after_ms) = (issuer.to_owned(), parsed.not_after_ms);
        Ok(Self { issuer, request_digest, chain_pem, key_pem, ca_pem: None, not_after_ms })
    }

    /// The Secret with this certificate. Labels, annotations and data that others added are kept.
    pub fn to_secret(&self, key: &Key, stored: Option<&Object>) -> Value {
        let mut secret = object_or_new(key, stored);
        secret["type"] = "kubernetes.io/tls".into();
        secret["metadata"]["labels"][ISSUED_LABEL] = "true".into();
        let annotations = &mut secret["metadata"]["annotations"];
        annotations[ISSUER_ANNOTATION] = self.issuer.as_str().into();
        annotations[REQUEST_ANNOTATION] = self.request_digest.as_str().into();
        annotations[CONTENT_ANNOTATION] = content_digest(key, &self.chain_pem).into();
        let encoded = |text: &str| json!(ByteString(text.into()));
        let data = &mut secret["data"];
        data["tls.crt"] = encoded(&self.chain_pem);
        data["tls.key"] = encoded(&self.key_pem);
        if let Some(ca_pem) = &self.ca_pem {
            data["ca.crt"] = encoded(ca_pem);
        } else if let Some(data) = data.as_object_mut() {
            data.remove("ca.crt");
        }
        secret
    }
}

/// A stored Secret, as the issuer sees it.
pub enum State {
    /// Somebody else manages the Secret.
    Foreign,
    Own {
        request_digest: String,
        renew_at_ms: u64,
    },
}

/// The state of a Secret, which is computed once for each revision.
pub fn state(secret: &Object) -> Arc<State> {
    let Ok(state) = secret.project(|secret: &Object| {
        Ok::<_, Infallible>(own_state(secret).unwrap_or(State::Foreign))
    });
    state
}

fn own_state(object: &Object) -> Option<State> {
    if object.header.deleting || object.header.label(ISSUED_LABEL) != Some("true") {
        return None;
    }
    let secret = object.typed::<Secret>().ok()?;
    let annotations = secret.metadata.annotations.as_ref()?;
    let content = content_digest(&object.key, secret_data(object).get("tls.crt")?);
    if *annotations.get(CONTENT_ANNOTATION)? != content {
        return None;
    }
    let renew_at_ms = match &*certificates::parse(object) {
        Ok(certificate) => renewal_time_ms(certificate, &content),
        Err(_) => 0,
    };
    Some(State::Own { request_digest: annotations.get(REQUEST_ANNOTATION)?.clone(), renew_at_ms })
}

fn content_digest(key: &Key, chain_pem: &str) -> String {
    digest([&*key.namespace, &*key.name, chain_pem])
}

/// Two thirds of the lifetime, less up to a thirtieth of it. The jitter comes from the digest, so
/// that all leaders agree on it.
fn renewal_time_ms(certificate: &TlsCertificate, digest: &str) -> u64 {
    let life_ms = certificate.not_after_ms.saturating_sub(certificate.not_before_ms);
    let thousandths = digest.bytes().fold(0, |sum, byte| (sum * 31 + u64::from(byte)) % 1000);
    certificate.not_before_ms + life_ms / 3 * 2 - life_ms / 30_000 * thousandths
}
