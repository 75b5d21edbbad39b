//! Recognises and writes the TLS Secrets of the issuer.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;

use instant_acme::CertificateIdentifier;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kontiki_queries::certificates;
use kontiki_routes::certificate::TlsCertificate;
use kontiki_routes::issuance::{ISSUED_LABEL, ISSUER_ANNOTATION};
use kontiki_state::{Key, Object};
use serde_json::{Value, json};

use crate::acme::renewal_info::{Advice, certificate_id};
use crate::cluster::{object_or_new, secret_data};
use crate::takeover::{self, Takeover};
use crate::{Error, digest, thousandths};

/// The digest of the Secret's name and chain. `kubectl apply`, cert-manager and tools that copy
/// Secrets all keep the label, so the label alone does not show who wrote the certificate.
const CONTENT_ANNOTATION: &str = "kontiki.io/content-digest";
/// The [`request_digest`] for which the certificate was issued.
const REQUEST_ANNOTATION: &str = "kontiki.io/request-digest";

/// Identifies a CA and a set of hosts. A certificate is replaced when either changes.
pub fn request_digest(authority: &str, hosts: &BTreeSet<String>) -> String {
    digest(std::iter::once(authority).chain(hosts.iter().map(String::as_str)))
}

/// A new certificate with its key.
pub struct Issued {
    /// `local`, or the URL of an ACME directory.
    pub issuer: String,
    pub hosts: BTreeSet<String>,
    pub request_digest: String,
    pub chain_pem: String,
    pub key_pem: String,
    /// The certificate of the local CA, if that CA has signed the certificate.
    pub ca_pem: Option<String>,
    pub not_after_ms: u64,
}

impl Issued {
    /// Checks that the certificate can be served.
    pub fn new(
        issuer: &str,
        hosts: &BTreeSet<String>,
        request_digest: String,
        chain_pem: String,
        key_pem: String,
    ) -> Result<Self, Error> {
        let parsed = TlsCertificate::from_pem(chain_pem.as_bytes(), key_pem.as_bytes())?;
        let issuer = issuer.to_owned();
        let not_after_ms = parsed.not_after_ms;
        let hosts = hosts.clone();
        Ok(Self { issuer, hosts, request_digest, chain_pem, key_pem, ca_pem: None, not_after_ms })
    }

    /// The Secret with this certificate. Labels, annotations and data that others added are kept.
    pub fn to_secret(&self, key: &Key, stored: Option<&Object>) -> Value {
        let mut secret = object_or_new(key, stored);
        if let Some(State::Transferable(takeover)) = stored.map(state).as_deref() {
            takeover.prepare(&mut secret);
        }
        // The type of an existing Secret cannot be changed.
        if stored.is_none() {
            secret["type"] = "kubernetes.io/tls".into();
        }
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
    /// Somebody else has written the Secret, and the issuer may take it over.
    Transferable(Takeover),
    Own(OwnCertificate),
}

/// A certificate that the issuer has stored.
pub struct OwnCertificate {
    /// `local`, or the URL of an ACME directory.
    pub issuer: String,
    pub request_digest: String,
    /// The identifier by which the ACME server knows the certificate.
    pub id: Option<CertificateIdentifier<'static>>,
    /// When the certificate is renewed if the server suggests no time.
    renew_at_ms: u64,
    /// The latest time for a renewal, so that bad advice from the server cannot let the certificate
    /// expire.
    deadline_ms: u64,
}

impl State {
    /// When the certificate must be renewed because of its age. `None` if the issuer does not
    /// manage the Secret.
    pub fn renewal_time_ms(&self, advice: Option<&Advice>) -> Option<u64> {
        match self {
            Self::Foreign => None,
            Self::Transferable(takeover) => Some(takeover.due_ms),
            Self::Own(own) => {
                let advice = advice.filter(|it| own.id.as_ref() == Some(&it.certificate));
                let advised_ms = advice.and_then(|it| it.renew_at_ms);
                Some(advised_ms.map_or(own.renew_at_ms, |ms| ms.min(own.deadline_ms)))
            }
        }
    }
}

/// The state of a Secret, which is computed once for each revision.
pub fn state(secret: &Object) -> Arc<State> {
    let Ok(state) = secret.project(|secret: &Object| {
        let own = own_certificate(secret).map(State::Own);
        let state = own.or_else(|| takeover::consider(secret).map(State::Transferable));
        Ok::<_, Infallible>(state.unwrap_or(State::Foreign))
    });
    state
}

fn own_certificate(object: &Object) -> Option<OwnCertificate> {
    if object.header.deleting || object.header.label(ISSUED_LABEL) != Some("true") {
        return None;
    }
    let secret = object.typed::<Secret>().ok()?;
    let annotations = secret.metadata.annotations.as_ref()?;
    let content = content_digest(&object.key, secret_data(object).get("tls.crt")?);
    if *annotations.get(CONTENT_ANNOTATION)? != content {
        return None;
    }
    let parsed = certificates::parse(object);
    let certificate = (*parsed).as_ref().ok();
    Some(OwnCertificate {
        issuer: annotations.get(ISSUER_ANNOTATION).cloned().unwrap_or_default(),
        request_digest: annotations.get(REQUEST_ANNOTATION)?.clone(),
        id: certificate.and_then(certificate_id),
        renew_at_ms: certificate.map_or(0, |it| renewal_time_ms(it, &content)),
        deadline_ms: certificate.map_or(0, |it| it.not_after_ms - it.lifetime_ms() / 6),
    })
}

fn content_digest(key: &Key, chain_pem: &str) -> String {
    digest([&*key.namespace, &*key.name, chain_pem])
}

/// The default renewal time: after two thirds of the lifetime. Jitter moves it earlier by up to a
/// thirtieth of the lifetime.
fn renewal_time_ms(certificate: &TlsCertificate, digest: &str) -> u64 {
    let life_ms = certificate.lifetime_ms();
    certificate.not_before_ms + life_ms / 3 * 2 - life_ms / 30_000 * thousandths(digest)
}
