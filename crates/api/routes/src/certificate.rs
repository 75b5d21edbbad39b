//! Parses TLS Secrets. The proxies load certificates with this parser, and the control plane uses
//! the same parser to report problems. So Events always agree with what the proxies serve.
//!
//! The loader of rustls is not used, because it is stricter than nginx and Go: it refuses X.509
//! version 1 certificates and P-521 keys.

#[cfg(test)]
mod fuzz_tests;
mod p521_key;
#[cfg(test)]
#[cfg(system_tests)]
mod tests;

use std::sync::Arc;

use k8s_openapi::api::core::v1::Secret;
use kontiki_apimachinery::time::rfc3339;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SigningKey};
use x509_parser::prelude::{FromDer as _, GeneralName, SubjectPublicKeyInfo, X509Certificate};
use x509_parser::public_key::PublicKey;
use x509_parser::time::ASN1Time;

use self::p521_key::P521Key;
use crate::problem::quote;
use crate::{Host, Problem, ProblemKind};

/// The sizes of RSA keys with which ring signs.
const RSA_BITS: std::ops::RangeInclusive<usize> = 2048..=4096;
/// The maximum number of host names that a message lists.
const MAX_LISTED_NAMES: usize = 5;
const MAX_WARNING_PERIOD_MS: u64 = 21 * 24 * 3_600_000;

/// The result of parsing a TLS Secret.
pub type Parsed = Result<TlsCertificate, Error>;

/// A certificate chain with its key.
#[derive(Debug, Clone)]
pub struct TlsCertificate {
    pub key: Arc<CertifiedKey>,
    /// The DNS names among the subject's alternative names, or else its common names.
    pub names: Vec<Host>,
    /// The start of the validity, in Unix milliseconds.
    pub not_before_ms: u64,
    /// The end of the validity, in Unix milliseconds.
    pub not_after_ms: u64,
}

/// Whether a certificate is valid at a given time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Validity {
    NotYetValid,
    Valid,
    /// Still valid, but expires within [`TlsCertificate::warning_period_ms`].
    Expiring,
    Expired,
}

/// The reason why a certificate cannot be served. No message quotes the Secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("tls.crt contains no certificate in PEM format")]
    NoCertificate,
    #[error("tls.crt contains a damaged certificate")]
    InvalidCertificate,
    #[error("tls.key contains no private key in PEM format")]
    NoKey,
    #[error("tls.key is encrypted. Remove the passphrase with `openssl pkey`.")]
    EncryptedKey,
    #[error("the RSA key has {0} bits: expected 2048, 3072 or 4096")]
    RsaKeySize(usize),
    #[error("tls.key is damaged or unsupported: expected RSA, P-256, P-384, P-521 or Ed25519")]
    UnsupportedKey,
    #[error("tls.key does not match the first certificate in tls.crt")]
    KeyMismatch,
}

impl TlsCertificate {
    pub fn from_secret(secret: &Secret) -> Parsed {
        let field = |name: &str| secret.data.as_ref()?.get(name).map(|data| data.0.as_slice());
        Self::from_pem(field("tls.crt").unwrap_or_default(), field("tls.key").unwrap_or_default())
    }

    /// Parses a chain, whose first certificate is the leaf, and its key. Dates are not checked.
    pub fn from_pem(chain_pem: &[u8], key_pem: &[u8]) -> Parsed {
        let chain: Vec<_> = CertificateDer::pem_slice_iter(normalized(chain_pem).as_bytes())
            .collect::<Result<_, _>>()
            .map_err(|_| Error::InvalidCertificate)?;
        let der = chain.first().ok_or(Error::NoCertificate)?;
        let (_, leaf) = X509Certificate::from_der(der).map_err(|_| Error::InvalidCertificate)?;
        let key = signing_key(&private_key(&normalized(key_pem))?, leaf.public_key())?;
        let unix_ms = |time: ASN1Time| u64::try_from(time.timestamp()).map_or(0, |s| s * 1000);
        Ok(Self {
            names: names(&leaf),
            not_before_ms: unix_ms(leaf.validity().not_before),
            not_after_ms: unix_ms(leaf.validity().not_after),
            key: Arc::new(CertifiedKey::new(chain.clone(), key)),
        })
    }

    /// Whether clients accept the certificate for a lower-case name.
    pub fn covers(&self, name: &str) -> bool {
        self.names.iter().any(|own| own.covers(name))
    }

    /// Whether the certificate is useful for a host. For a wildcard host, one matching name is
    /// enough, because a listener may have several certificates.
    pub fn suits(&self, host: &Host) -> bool {
        *host == Host::Any || self.names.iter().any(|own| own.intersects(host))
    }

    pub fn lifetime_ms(&self) -> u64 {
        self.not_after_ms.saturating_sub(self.not_before_ms)
    }

    /// How long before expiry a certificate counts as expiring: an eighth of its lifetime, and at
    /// most three weeks. ACME clients usually renew with a third or a sixth of the lifetime left,
    /// so a certificate that is renewed on time causes no warning.
    pub fn warning_period_ms(&self) -> u64 {
        (self.lifetime_ms() / 8).min(MAX_WARNING_PERIOD_MS)
    }

    pub fn validity(&self, now_ms: u64) -> Validity {
        match self.not_after_ms.checked_sub(now_ms) {
            None => Validity::Expired,
            Some(_) if now_ms < self.not_before_ms => Validity::NotYetValid,
            Some(left_ms) if left_ms < self.warning_period_ms() => Validity::Expiring,
            Some(_) => Validity::Valid,
        }
    }

    /// The problem of a certificate that is not valid yet, is expiring or has expired.
    pub fn date_problem(&self, secret: &str, now_ms: u64) -> Option<Problem> {
        let start = || rfc3339(self.not_before_ms);
        let end = || rfc3339(self.not_after_ms);
        let invalid = ProblemKind::InvalidReference;
        let (kind, cause) = match self.validity(now_ms) {
            Validity::Valid => return None,
            Validity::NotYetValid => (invalid, format!("is not valid before {}", start())),
            Validity::Expired => (invalid, format!("expired at {}. Renew the certificate.", end())),
            Validity::Expiring => {
                (ProblemKind::Expiring, format!("expires at {} and has not been renewed", end()))
            }
        };
        Some(Problem::new(kind, format!("the certificate in the TLS Secret {secret} {cause}")))
    }
}

/// Reports a Secret that cannot be served, or whose certificate does not cover all of `hosts`.
pub fn problem(secret: &str, parsed: &Parsed, hosts: &[Host]) -> Option<Problem> {
    let message = match parsed {
        Err(error) => format!("the TLS Secret {secret} cannot be served: {error}"),
        Ok(certificate) => {
            let missing: Vec<_> = hosts.iter().filter(|host| !certificate.suits(host)).collect();
            if missing.is_empty() {
                return None;
            }
            format!(
                "the certificate in the TLS Secret {secret} is not valid for {}. It is valid for \
                 {}.",
                list(missing),
                list(&certificate.names),
            )
        }
    };
    Some(Problem::new(ProblemKind::InvalidReference, message))
}

/// Formats a host for a message.
pub fn host_text(host: &Host) -> String {
    if *host == Host::Any { "*".to_owned() } else { host.text() }
}

/// Quotes the first few of some hosts for a message.
pub fn list<'a>(hosts: impl IntoIterator<Item = &'a Host>) -> String {
    let mut hosts = hosts.into_iter();
    let listed = hosts.by_ref().take(MAX_LISTED_NAMES).map(|host| quote(&host_text(host)));
    let text = Vec::from_iter(listed).join(", ");
    match hosts.count() {
        0 if text.is_empty() => "no host".to_owned(),
        0 => text,
        n_more => format!("{text} and {n_more} more"),
    }
}

/// Removes all byte order marks. A chain that was concatenated from several files can also have
/// them in the middle.
fn normalized(pem: &[u8]) -> String {
    String::from_utf8_lossy(pem).replace('\u{feff}', "")
}

fn private_key(pem: &str) -> Result<PrivateKeyDer<'static>, Error> {
    PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|error| match error {
        _ if pem.contains("BEGIN ENCRYPTED") || pem.contains("4,ENCRYPTED") => Error::EncryptedKey,
        pem::Error::NoItemsFound => Error::NoKey,
        _ => Error::UnsupportedKey,
    })
}

/// Loads a private key, and checks that it matches the certificate's public key.
fn signing_key(
    der: &PrivateKeyDer<'_>,
    certified: &SubjectPublicKeyInfo<'_>,
) -> Result<Arc<dyn SigningKey>, Error> {
    let expected = &*certified.subject_public_key.data;
    if let Ok(key) = any_supported_type(der) {
        let is_match = key.public_key().is_some_and(|own| {
            SubjectPublicKeyInfo::from_der(&own)
                .is_ok_and(|(_, own)| *own.subject_public_key.data == *expected)
        });
        return if is_match { Ok(key) } else { Err(Error::KeyMismatch) };
    }
    if let Some(key) = P521Key::from_der(der) {
        return if key.matches(expected) { Ok(Arc::new(key)) } else { Err(Error::KeyMismatch) };
    }
    Err(match certified.parsed() {
        Ok(PublicKey::RSA(rsa)) if !RSA_BITS.contains(&rsa.key_size()) => {
            Error::RsaKeySize(rsa.key_size())
        }
        _ => Error::UnsupportedKey,
    })
}

fn names(leaf: &X509Certificate<'_>) -> Vec<Host> {
    let extension = leaf.subject_alternative_name().ok().flatten();
    let mut names: Vec<&str> = extension
        .iter()
        .flat_map(|extension| &extension.value.general_names)
        .filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(*name),
            _ => None,
        })
        .collect();
    if names.is_empty() {
        names.extend(leaf.subject().iter_common_name().filter_map(|name| name.as_str().ok()));
    }
    // An empty name would match all hosts.
    names.into_iter().filter(|name| !name.is_empty()).map(Host::from_ingress).collect()
}
