//! Decides when the issuer takes over a TLS Secret that somebody else has written.
//!
//! The issuer takes over a Secret if an annotation asks for it, or if cert-manager wrote the Secret
//! and has stopped renewing it. If a cert-manager Certificate still refers to a Secret, the
//! `requests` module has already excluded that Secret.
//!
//! A Secret without a Certificate may still be maintained, because some tools copy Secrets from
//! elsewhere together with their annotations. The issuer therefore also waits until the certificate
//! is so close to expiry that any other tool would have renewed it.

use k8s_openapi::api::core::v1::Secret;
use kontiki_queries::certificates;
use kontiki_routes::certificate::TlsCertificate;
use kontiki_routes::issuance::TAKE_OVER_ANNOTATION;
use kontiki_state::Object;
use serde_json::Value;

use crate::cluster::secret_data;
use crate::digest;
use crate::requests::{Mode, Request};

/// The annotations with which cert-manager marks its Secrets. Versions before 0.11 use the
/// `certmanager.k8s.io` annotation.
const CERT_MANAGER_MARKS: [&str; 2] =
    ["cert-manager.io/certificate-name", "certmanager.k8s.io/certificate-name"];
const LETS_ENCRYPT_STAGING: &str = "https://acme-staging-v02.api.letsencrypt.org/";
/// The entries of a Secret that the issuer replaces.
const ENTRIES: [&str; 3] = ["tls.crt", "tls.key", "ca.crt"];

/// A Secret that may be taken over.
pub struct Takeover {
    pub due_ms: u64,
    /// Identifies the entries that would be replaced.
    pub digest: String,
    is_requested: bool,
    is_immutable: bool,
    /// Whether the Secret has a `ca.crt`. cert-manager writes that entry for a private CA, and the
    /// clients may trust no other CA.
    has_private_authority: bool,
}

/// The reason why a Secret is not taken over, although the time for the takeover has come.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error("the local CA never replaces a certificate from another CA")]
    LocalAuthority,
    #[error("the Secret is immutable. Delete it to get a new one.")]
    Immutable,
    #[error(
        "the old certificate was put back after Kontiki had replaced it. Stop the tool that \
         writes the Secret, then delete the Secret."
    )]
    Restored,
    #[error(
        "clients do not trust the staging server of Let's Encrypt. Set \
         certificate-issuer=letsencrypt."
    )]
    Staging,
    #[error(
        "the entry ca.crt names a private CA. To replace the certificate anyway, annotate the \
         Secret with {TAKE_OVER_ANNOTATION}=true."
    )]
    PrivateAuthority,
    #[error(
        "a new certificate would not cover all hosts that use the Secret. To accept that, \
         annotate the Secret with {TAKE_OVER_ANNOTATION}=true."
    )]
    FewerHosts,
}

/// The time at which a certificate must be replaced. It is shortly before the warnings about expiry
/// begin, so a successful order causes no warning.
pub fn at_risk_ms(certificate: &TlsCertificate) -> u64 {
    certificate.not_after_ms - certificate.warning_period_ms() / 8 * 9
}

/// Decides whether a Secret that the issuer has not written may be taken over. `None` if the Secret
/// must be left alone.
pub fn consider(object: &Object) -> Option<Takeover> {
    if object.header.deleting {
        return None;
    }
    let secret = object.typed::<Secret>().ok()?;
    let annotations = secret.metadata.annotations.as_ref()?;
    let is_requested = match annotations.get(TAKE_OVER_ANNOTATION) {
        Some(value) if value.eq_ignore_ascii_case("true") => true,
        Some(_) => return None,
        None => false,
    };
    // A Secret with an owner, such as a SealedSecret, is still managed by that owner. If the owner
    // were gone, the garbage collector would have deleted the Secret.
    let is_orphan = object.header.owners.is_empty()
        && CERT_MANAGER_MARKS.iter().any(|mark| annotations.contains_key(*mark));
    if !is_requested && !is_orphan {
        return None;
    }
    let data = secret_data(object);
    let entry = |name: &str| data.get(name).map_or("", String::as_str);
    Some(Takeover {
        due_ms: match &*certificates::parse(object) {
            Ok(certificate) if !is_requested => at_risk_ms(certificate),
            _ => 0,
        },
        digest: digest(ENTRIES.map(entry)),
        is_requested,
        is_immutable: secret.immutable == Some(true),
        has_private_authority: !entry("ca.crt").is_empty(),
    })
}

impl Takeover {
    /// Why the Secret cannot be taken over, if there is a reason. `replaced` is the digest of the
    /// entries that the issuer last replaced in this Secret.
    pub fn obstacle(
        &self,
        request: &Request,
        mode: &Mode,
        replaced: Option<&str>,
    ) -> Option<Obstacle> {
        let Mode::Acme(directory) = mode else {
            return Some(Obstacle::LocalAuthority);
        };
        if self.is_immutable {
            Some(Obstacle::Immutable)
        } else if replaced == Some(&self.digest) {
            Some(Obstacle::Restored)
        } else if directory.starts_with(LETS_ENCRYPT_STAGING) {
            Some(Obstacle::Staging)
        } else if self.is_requested {
            None
        } else if self.has_private_authority {
            Some(Obstacle::PrivateAuthority)
        } else {
            (request.is_default || !request.refusals.is_empty()).then_some(Obstacle::FewerHosts)
        }
    }

    /// Copies the old certificate and key to other entries of the Secret, because they may exist
    /// nowhere else. Removes the annotations that would cause another takeover.
    pub fn prepare(&self, secret: &mut Value) {
        for name in ENTRIES {
            if let Some(old) = secret["data"].get(name).cloned() {
                secret["data"][format!("previous-{}.{name}", &self.digest[..8])] = old;
            }
        }
        if let Some(annotations) = secret["metadata"]["annotations"].as_object_mut() {
            for name in CERT_MANAGER_MARKS.into_iter().chain([TAKE_OVER_ANNOTATION]) {
                annotations.remove(name);
            }
        }
    }
}
