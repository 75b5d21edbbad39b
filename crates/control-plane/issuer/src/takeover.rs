//! Decides when the issuer takes over a TLS Secret that somebody else has written.
//!
//! It does so on request, or if cert-manager wrote the Secret and has stopped renewing it. A Secret
//! that a Certificate names never gets here. But tools copy Secrets with their annotations, so a
//! missing Certificate does not prove that the manager has gone: the issuer also waits until any
//! manager would have renewed the certificate.

use k8s_openapi::api::core::v1::Secret;
use kontiki_queries::certificates;
use kontiki_routes::certificate::TlsCertificate;
use kontiki_routes::issuance::TAKE_OVER_ANNOTATION;
use kontiki_state::Object;
use serde_json::Value;

use crate::cluster::secret_data;
use crate::digest;
use crate::requests::{Mode, Request};

/// The annotations with which cert-manager marks its Secrets, since and before version 0.11.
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
    /// cert-manager writes `ca.crt` for private authorities, whose clients may trust no other.
    has_private_authority: bool,
}

/// Why a Secret that is due is not taken over.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error("the local authority replaces no certificate of another authority")]
    LocalAuthority,
    #[error("it is immutable; delete it to get a new one")]
    Immutable,
    #[error(
        "its old certificate was put back after it had been replaced; stop whatever writes the \
         Secret, and delete it"
    )]
    Restored,
    #[error("clients do not trust the staging server; set certificate-issuer=letsencrypt")]
    Staging,
    #[error(
        "its ca.crt names a private authority; to replace that, annotate the Secret with \
         {TAKE_OVER_ANNOTATION}=true"
    )]
    PrivateAuthority,
    #[error(
        "a new certificate would not cover all hosts that it is served for; to accept that, \
         annotate the Secret with {TAKE_OVER_ANNOTATION}=true"
    )]
    FewerHosts,
}

/// Shortly before a certificate counts as expiring, so that an order that succeeds alarms nobody.
pub fn at_risk_ms(certificate: &TlsCertificate) -> u64 {
    certificate.not_after_ms - certificate.warning_period_ms() / 8 * 9
}

/// `None` if a Secret, which is not the issuer's, must be left alone.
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
    // An owner, such as a SealedSecret, still manages the Secret, or it would have been collected.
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
    /// `replaced` is the digest of what the issuer has last replaced in this Secret.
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
