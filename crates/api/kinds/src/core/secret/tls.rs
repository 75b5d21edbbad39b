//! Upstream's warning about TLS Secrets that contain no certificate with a matching key
//! (`tls.X509KeyPair` in Go).
//!
//! Private keys are parsed only to extract the public key. One that does not embed it, such as
//! Ed25519, is assumed to match.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use x509_parser::asn1_rs::{Any, Class, FromDer, Tag};
use x509_parser::certificate::X509Certificate;
use x509_parser::oid_registry::{
    OID_KEY_TYPE_EC_PUBLIC_KEY, OID_PKCS1_RSAENCRYPTION, OID_SIG_ED25519,
};
use x509_parser::pem::Pem;
use x509_parser::public_key::PublicKey;

use super::TLS;

/// Unlike upstream, the warning does not list the types of skipped PEM blocks: they are secret
/// content of unbounded length.
pub fn warnings(secret: &Value, _: Option<&Value>) -> Vec<String> {
    if secret["type"] != TLS {
        return Vec::new();
    }
    let blocks = |key: &str| blocks(secret["data"][key].as_str().unwrap_or_default());
    let checked = check(&blocks("tls.crt"), &blocks("tls.key"));
    checked.err().map(str::to_owned).into_iter().collect()
}

fn blocks(base64: &str) -> Vec<Pem> {
    let bytes = STANDARD.decode(base64).unwrap_or_default();
    Pem::iter_from_buffer(&bytes).map_while(Result::ok).collect()
}

fn check(certificates: &[Pem], keys: &[Pem]) -> Result<(), &'static str> {
    let certificate = certificate(certificates)?;
    let key = key(keys)?;
    let (_, certificate) = X509Certificate::from_der(&certificate.contents)
        .map_err(|_| "x509: malformed certificate")?;
    let key = EmbeddedPublicKey::from_private_key(&key.contents)
        .ok_or("tls: failed to parse private key")?;
    let is_match = match (certificate.public_key().parsed(), key) {
        (Ok(PublicKey::RSA(certified)), EmbeddedPublicKey::Rsa(modulus)) => {
            certified.modulus == modulus
        }
        (Ok(PublicKey::EC(certified)), EmbeddedPublicKey::Ec(point)) => {
            point.is_none_or(|point| point == certified.data())
        }
        (Ok(PublicKey::Unknown(_)), EmbeddedPublicKey::Ed25519) => true,
        _ => return Err("tls: private key type does not match public key type"),
    };
    if is_match { Ok(()) } else { Err("tls: private key does not match public key") }
}

fn is_key(label: &str) -> bool {
    label == "PRIVATE KEY" || label.ends_with(" PRIVATE KEY")
}

fn certificate(blocks: &[Pem]) -> Result<&Pem, &'static str> {
    let value = blocks.iter().find(|block| block.label == "CERTIFICATE");
    value.ok_or(match blocks {
        [] => "tls: failed to find any PEM data in certificate input",
        [only] if is_key(&only.label) => {
            "tls: failed to find certificate PEM data in certificate input, but did find a private key; PEM inputs may \
             have been switched"
        }
        _ => "tls: failed to find \"CERTIFICATE\" PEM block in certificate input",
    })
}

fn key(blocks: &[Pem]) -> Result<&Pem, &'static str> {
    let value = blocks.iter().find(|block| is_key(&block.label));
    value.ok_or(match blocks {
        [] => "tls: failed to find any PEM data in key input",
        [only] if only.label == "CERTIFICATE" => {
            "tls: found a certificate rather than a key in the PEM for the private key"
        }
        _ => "tls: failed to find PEM block with type ending in \"PRIVATE KEY\" in key input",
    })
}

/// The public key that a private key embeds.
enum EmbeddedPublicKey<'a> {
    /// The modulus of an RSA key.
    Rsa(&'a [u8]),
    /// The curve point, if the private key includes it.
    Ec(Option<&'a [u8]>),
    Ed25519,
}

impl<'a> EmbeddedPublicKey<'a> {
    /// Parses a key in PKCS #8 or in the format of its algorithm.
    fn from_private_key(der: &'a [u8]) -> Option<Self> {
        let parts = sequence(der)?;
        let [_, algorithm, key, ..] = &parts[..] else {
            return Self::from_ec(&parts);
        };
        if algorithm.tag() != Tag::Sequence {
            return Self::from_rsa(&parts).or_else(|| Self::from_ec(&parts));
        }
        let algorithm = self::parts(algorithm.data)?.first()?.data;
        if algorithm == OID_PKCS1_RSAENCRYPTION.as_bytes() {
            Self::from_rsa(&sequence(key.data)?)
        } else if algorithm == OID_KEY_TYPE_EC_PUBLIC_KEY.as_bytes() {
            Self::from_ec(&sequence(key.data)?)
        } else {
            (algorithm == OID_SIG_ED25519.as_bytes()).then_some(Self::Ed25519)
        }
    }

    /// PKCS #1: version, modulus, exponent, and more numbers.
    fn from_rsa(key: &[Any<'a>]) -> Option<Self> {
        let is_rsa = key.len() > 3 && key.iter().all(|part| part.tag() == Tag::Integer);
        is_rsa.then(|| Self::Rsa(key[1].data))
    }

    /// SEC 1: version, private key, and optionally the curve and the point.
    fn from_ec(key: &[Any<'a>]) -> Option<Self> {
        let [version, secret, rest @ ..] = key else {
            return None;
        };
        let is_ec = version.tag() == Tag::Integer && secret.tag() == Tag::OctetString;
        let is_point =
            |part: &&Any<'a>| (part.class(), part.tag().0) == (Class::ContextSpecific, 1);
        let point = rest.iter().find(is_point).and_then(|part| {
            let (_, bits) = next(part.data)?;
            // Skip the count of unused bits. A leading 4 marks an uncompressed point, as
            // certificates use.
            bits.data.get(1..).filter(|point| point.first() == Some(&4))
        });
        is_ec.then_some(Self::Ec(point))
    }
}

/// Parses a DER sequence and returns its first values.
fn sequence(der: &[u8]) -> Option<Vec<Any<'_>>> {
    let (_, whole) = next(der)?;
    match whole.tag() {
        Tag::Sequence => parts(whole.data),
        _ => None,
    }
}

/// Parses the first values of a DER sequence's contents.
fn parts(mut der: &[u8]) -> Option<Vec<Any<'_>>> {
    /// The number of values that are needed to identify a key.
    const MAX_PARTS: usize = 4;
    let mut parts = Vec::with_capacity(MAX_PARTS);
    while !der.is_empty() && parts.len() < MAX_PARTS {
        let (rest, part) = next(der)?;
        parts.push(part);
        der = rest;
    }
    Some(parts)
}

fn next(der: &[u8]) -> Option<(&[u8], Any<'_>)> {
    Any::from_der(der).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const EC: &str = "MIIBFDCBuwIULy3AA1Dx37cZaFinbR+i4GidxbowCgYIKoZIzj0EAwIwDDEKMAgGA1UEAwwBYTAgFw0yNjEyMjMwMDE1MjVaGA8yMTI2MTEyOTAwMTUyNVowDDEKMAgGA1UEAwwBYTBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABHqNVHSULTRqhRjx3NjHhL1xEonq1lP25a3PGkq5BE+w/ymXSLWpybYvDPSXvwrUA33NBHOK9n7OOwS05KUPolUwCgYIKoZIzj0EAwIDSAAwRQIhAOF84x4Pd2LE330j0djngi3v6bFSSREcLlJNDVziYJN1AiBHvqTHsEJ9HeZ3/jqSKHhJe/2KrE1W9v0JDtNxvdLugA==";
    const EC_KEY: &str = "MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQgffCxPm4IrxCegwXS5dF0om2JDNDwMUCuNdLWdd3dr5yhRANCAAR6jVR0lC00aoUY8dzYx4S9cRKJ6tZT9uWtzxpKuQRPsP8pl0i1qcm2Lwz0l78K1AN9zQRzivZ+zjsEtOSlD6JV";
    const OTHER_EC_KEY: &str = "MHcCAQEEIAhzEmg5k/2lCoYZlsRbRifSoRzK17mPMtJiU7TLOV3HoAoGCCqGSM49AwEHoUQDQgAEHDaLFkJwEfC+oxeWgwmUnDMTDaXBGnSxRSnl0zWDe8wa/Z8QglG/nJ0VWw94dbJnEuENRQZU5LdL4b3ND51DdQ==";
    const RSA: &str = "MIIBFjCBwQIUOTs3TKKdmXerCaHXoE/M85ZLzDEwDQYJKoZIhvcNAQELBQAwDDEKMAgGA1UEAwwBYTAgFw0yNjEyMjMwMDE1MjVaGA8yMTI2MTEyOTAwMTUyNVowDDEKMAgGA1UEAwwBYTBcMA0GCSqGSIb3DQEBAQUAA0sAMEgCQQDW6O0hJSs7QlPnXwAHqpAXibqa5sXHhzmUuaXxJE7h/vVpRYnuy0GptocFErs3YBPktWLjPan/EHDvUoXcesNHAgMBAAEwDQYJKoZIhvcNAQELBQADQQALFSN2nTer+QldLvJaZwLl3OXUaPr8SZm5fa4ZqIkC+L42PblfS/YG7E/HhoEAmHcEMr1GcPkIWYIDhDEfB4fr";
    const RSA_KEY: &str = "MIIBVQIBADANBgkqhkiG9w0BAQEFAASCAT8wggE7AgEAAkEA1ujtISUrO0JT518AB6qQF4m6mubFx4c5lLml8SRO4f71aUWJ7stBqbaHBRK7N2AT5LVi4z2p/xBw71KF3HrDRwIDAQABAkEA0CoeRpSyI1xD2UDzznkvyRznW1NdD7+zzpNkYQdCQTPl6HgufHMpO185cfTOIdL5IlilFSAxSvc6k94o1BdZQQIhAPK9So99ZjmNQiF1+zUCHvB5ER/icHxb52Td76gk70gDAiEA4qZwYme1mX1/UGwouDhIWmfsoMQQGKd7OouPViy4Xm0CIBZtRMFDHbm9glmjE+WO35rqJJnkiu4Cc7uPAcBwQSdPAiAe2FXdHo4ZWHn2IPIduBMospICgwxJvqlHm2yjZqyktQIhALkVDXDYWCVkoS0+2JefLf7yvuQxmUuPOht0H9uLnP14";
    const ED25519_KEY: &str = "MC4CAQAwBQYDK2VwBCIEIMqW8jpuzVAURg97aIrZuEF9RqDPP7Byy8MDQfzgeUWx";

    fn block(label: &str, base64: &str) -> String {
        format!("-----BEGIN {label}-----\n{base64}\n-----END {label}-----\n")
    }

    fn warning_for(kind: &str, certificate: &str, key: &str) -> String {
        let data =
            json!({"tls.crt": STANDARD.encode(certificate), "tls.key": STANDARD.encode(key)});
        warnings(&json!({"type": kind, "data": data}), None).join("; ")
    }

    #[test]
    #[rustfmt::skip]
    fn missing_pem_blocks_produce_gos_warnings() {
        let certificate = block("CERTIFICATE", EC);
        let key = block("PRIVATE KEY", EC_KEY);
        assert_eq!(warning_for(TLS, &certificate, &key), "");
        assert_eq!(warning_for("Opaque", "a", "a"), "");
        for (certificate, key, warning) in [
            ("a", "a", "tls: failed to find any PEM data in certificate input"),
            (&*certificate, "a", "tls: failed to find any PEM data in key input"),
            (&*certificate, &*certificate, "tls: found a certificate rather than a key in the PEM for the private key"),
        ] {
            assert_eq!(warning_for(TLS, certificate, key), warning);
        }
        assert!(
            warning_for(TLS, &key, &certificate).ends_with("PEM inputs may have been switched")
        );
    }

    #[test]
    fn key_must_match_the_certificate() {
        const OTHER: &str = "tls: private key does not match public key";
        const OTHER_TYPE: &str = "tls: private key type does not match public key type";
        let mut other = STANDARD.decode(RSA_KEY).unwrap();
        // Flip a bit of the modulus.
        other[60] ^= 1;
        let other_rsa_key = STANDARD.encode(other);
        for (certificate, key, warning) in [
            (EC, EC_KEY, ""),
            (EC, OTHER_EC_KEY, OTHER),
            (EC, RSA_KEY, OTHER_TYPE),
            (EC, ED25519_KEY, OTHER_TYPE),
            (RSA, RSA_KEY, ""),
            (RSA, &*other_rsa_key, OTHER),
            (RSA, EC_KEY, OTHER_TYPE),
            (EC, "YQ==", "tls: failed to parse private key"),
            (EC, EC, "tls: failed to parse private key"),
            ("YQ==", "YQ==", "x509: malformed certificate"),
        ] {
            let certificate = block("CERTIFICATE", certificate);
            let key = block("PRIVATE KEY", key);
            assert_eq!(warning_for(TLS, &certificate, &key), warning);
        }
    }
}
