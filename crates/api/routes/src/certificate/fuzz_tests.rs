//! Fuzzes the parser of TLS Secrets. A user of any namespace can create such a Secret, and a panic
//! in the parser would crash a control-plane replica or a node's proxy.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_base::fuzz;
use rcgen::{CertificateParams, DnType, Issuer, KeyPair, PublicKeyData, SignatureAlgorithm};

use super::*;

const ROUNDS: u64 = 3000;

/// A bare public key, for which a certificate can be signed without the private key.
struct Subject(&'static SignatureAlgorithm, Vec<u8>);

impl PublicKeyData for Subject {
    fn der_bytes(&self) -> &[u8] {
        &self.1
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.0
    }
}

/// An Ed25519 key in PKCS#8. Its signatures are not random, so each run has the same inputs.
fn ed25519_key() -> Vec<u8> {
    [&b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20"[..], &[7; 32]].concat()
}

/// A P-521 key in SEC1.
fn p521_key() -> Vec<u8> {
    [&b"\x30\x50\x02\x01\x01\x04\x42"[..], &[1; 66], b"\xa0\x07\x06\x05\x2b\x81\x04\x00\x23"]
        .concat()
}

/// Returns three certificates: two for [`ed25519_key`], with and without alternative names, and a
/// third for an RSA key that is too short.
fn certificates() -> [Vec<u8>; 3] {
    let key = KeyPair::try_from(ed25519_key()).unwrap();
    let named = CertificateParams::new(["a.test", "*.b.test", "192.0.2.1"].map(String::from));
    let named = named.unwrap();
    let mut plain = CertificateParams::default();
    plain.distinguished_name.push(DnType::CommonName, "c.test");
    let rsa = [&b"\x30\x48\x02\x41\x00"[..], &[0xc1; 64], b"\x02\x03\x01\x00\x01"].concat();
    let rsa = Subject(&rcgen::PKCS_RSA_SHA256, rsa);
    let issuer = Issuer::from_params(&plain, &key);
    [named.self_signed(&key), plain.self_signed(&key), named.signed_by(&rsa, &issuer)]
        .map(|certificate| certificate.unwrap().der().to_vec())
}

fn pem(label: &str, der: &[u8]) -> Vec<u8> {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", STANDARD.encode(der)).into()
}

/// Parses a Secret, and checks the messages that the control plane would report about it.
fn parse(chain_pem: &[u8], key_pem: &[u8]) -> Parsed {
    let parsed = TlsCertificate::from_pem(chain_pem, key_pem);
    let problem = problem("web", &parsed, &[Host::from_ingress("a.test")]);
    assert_eq!(problem.is_none(), parsed.as_ref().is_ok_and(|it| it.covers("a.test")));
    assert!(problem.is_none_or(|it| !it.message.contains(char::is_control)));
    if let Ok(certificate) = &parsed {
        assert!(!certificate.names.contains(&Host::Any));
        assert!(certificate.date_problem("web", u64::MAX).is_some());
        assert_eq!(certificate.date_problem("web", 0).is_some(), certificate.not_before_ms > 0);
    }
    parsed
}

#[test]
fn damaged_certificate_is_only_served_with_its_own_key() {
    let corpus = certificates();
    let key_pem = pem("PRIVATE KEY", &ed25519_key());
    let public_key = KeyPair::try_from(ed25519_key()).unwrap().der_bytes().to_vec();
    let unsupported = pem("RSA PRIVATE KEY", b"\x30\x00");
    assert_eq!(
        parse(&pem("CERTIFICATE", &corpus[2]), &unsupported).err(),
        Some(Error::RsaKeySize(512))
    );
    let mut n_served = 0;
    let mut target = |der: &[u8]| {
        let chain_pem = pem("CERTIFICATE", der);
        if parse(&chain_pem, &key_pem).is_ok() {
            assert!(der.windows(public_key.len()).any(|bytes| bytes == public_key));
            n_served += 1;
        }
        assert!(parse(&chain_pem, &unsupported).is_err());
    };
    fuzz::run(&corpus, fuzz::BYTES, ROUNDS, &mut target);
    // Most random mutations break an outer length field. Replacing single bytes keeps the lengths,
    // so the parser reaches the inner fields.
    for der in &corpus {
        for idx in 0..der.len() {
            for byte in [0, b'9', 0xff] {
                target(&[&der[..idx], &[byte], &der[idx + 1..]].concat());
            }
        }
    }
    assert!(n_served > 100, "{n_served}");
}

#[test]
fn damaged_key_is_only_accepted_if_it_has_the_same_secret() {
    let chain_pem = pem("CERTIFICATE", &certificates()[0]);
    assert!(parse(&chain_pem, &pem("PRIVATE KEY", &ed25519_key())).is_ok());
    let other = parse(&chain_pem, &pem("EC PRIVATE KEY", &p521_key()));
    assert_eq!(other.err(), Some(Error::KeyMismatch));
    fuzz::run(&[ed25519_key(), p521_key()], fuzz::BYTES, ROUNDS, |der| {
        for label in ["PRIVATE KEY", "EC PRIVATE KEY", "RSA PRIVATE KEY"] {
            let has_secret = der.windows(32).any(|bytes| bytes == [7; 32]);
            assert!(parse(&chain_pem, &pem(label, der)).is_err() || has_secret);
        }
    });
}

#[test]
fn byte_order_mark_changes_nothing_in_damaged_pem() {
    let chain = certificates().map(|der| pem("CERTIFICATE", &der)).concat();
    let corpus = [[chain, pem("PRIVATE KEY", &ed25519_key())].concat()];
    let tokens =
        ["-----", "-----BEGIN ", "-----END ", "CERTIFICATE", "\r\n", "\n", "=", "\u{feff}"];
    assert_eq!(parse(&corpus[0], &corpus[0]).unwrap().key.cert.len(), 3);
    fuzz::run(&corpus, &tokens, ROUNDS, |input| {
        let chain = |text: &[u8]| parse(text, text).map(|it| it.key.cert.clone());
        assert_eq!(chain(input), chain(&["\u{feff}".as_bytes(), input].concat()));
    });
}
