//! Signs and verifies JSON Web Tokens: compact JWS with ES256 only (RFC 7515, RFC 7518 §3.4).
//!
//! The header is only used for the key id. Every other algorithm is rejected, including `none`.

use std::collections::HashSet;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use ring::rand::SystemRandom;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _,
    UnparsedPublicKey,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::issuer::KeyError;

/// Maximum size of a token. Ours have about 1 KiB.
const TOKEN_BYTES: usize = 16 * 1024;
/// The capacity of the cache of verified tokens, which is cleared when it is full.
const CACHED_TOKENS: usize = 4096;
/// The bytes before the point in a P-256 key's SubjectPublicKeyInfo (RFC 5480).
const SPKI_PREFIX: [u8; 26] = [
    0x30, 0x59, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x08, 0x2a,
    0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07, 0x03, 0x42, 0x00,
];
/// Bytes of a coordinate.
const COORDINATE: usize = 32;

/// A signing key.
pub(super) struct Key {
    pair: EcdsaKeyPair,
    id: String,
    /// Hashes of tokens whose signature has been verified. A client sends the same token with every
    /// request, and verifying it takes longer than most requests.
    verified: Mutex<HashSet<[u8; 32]>>,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: String,
}

impl Key {
    pub(super) fn generate() -> Result<Self, KeyError> {
        let random = SystemRandom::new();
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &random)
            .map_err(|_| KeyError)?;
        Self::from_pkcs8(pkcs8.as_ref())
    }

    pub(super) fn from_pkcs8(der: &[u8]) -> Result<Self, KeyError> {
        let random = SystemRandom::new();
        let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, der, &random)
            .map_err(|_| KeyError)?;
        let mut spki = SPKI_PREFIX.to_vec();
        spki.extend_from_slice(pair.public_key().as_ref());
        let id = URL_SAFE_NO_PAD.encode(Sha256::digest(&spki));
        let verified = Mutex::default();
        Ok(Self { pair, id, verified })
    }

    /// Returns a signed token with these claims.
    pub(super) fn sign(&self, claims: &impl Serialize) -> Result<String, KeyError> {
        let header = json!({"alg": "ES256", "kid": self.id}).to_string();
        let claims = serde_json::to_vec(claims).map_err(|_| KeyError)?;
        let mut token = URL_SAFE_NO_PAD.encode(header);
        token.push('.');
        URL_SAFE_NO_PAD.encode_string(claims, &mut token);
        let signature =
            self.pair.sign(&SystemRandom::new(), token.as_bytes()).map_err(|_| KeyError)?;
        token.push('.');
        URL_SAFE_NO_PAD.encode_string(signature.as_ref(), &mut token);
        Ok(token)
    }

    /// The claims of a token that this key signed.
    pub(super) fn verify<T: DeserializeOwned>(&self, token: &str) -> Option<T> {
        if token.len() > TOKEN_BYTES {
            return None;
        }
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let decode = |part: &str| URL_SAFE_NO_PAD.decode(part).ok();
        let digest: [u8; 32] = Sha256::digest(token).into();
        if !self.verified.lock().contains(&digest) {
            let header: Header = serde_json::from_slice(&decode(header)?).ok()?;
            if header.alg != "ES256" || header.kid != self.id {
                return None;
            }
            let public = self.pair.public_key().as_ref();
            let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, public);
            key.verify(signed.as_bytes(), &decode(signature)?).ok()?;
            self.remember(digest);
        }
        serde_json::from_slice(&decode(claims)?).ok()
    }

    fn remember(&self, digest: [u8; 32]) {
        let mut verified = self.verified.lock();
        if verified.len() >= CACHED_TOKENS {
            verified.clear();
        }
        verified.insert(digest);
    }

    /// The public key as a JSON Web Key.
    pub(super) fn jwk(&self) -> Value {
        // An uncompressed point: 4, x, y.
        let point = &self.pair.public_key().as_ref()[1..];
        let (x, y) = point.split_at(COORDINATE);
        json!({
            "use": "sig",
            "kty": "EC",
            "kid": self.id,
            "crv": "P-256",
            "alg": "ES256",
            "x": URL_SAFE_NO_PAD.encode(x),
            "y": URL_SAFE_NO_PAD.encode(y),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_tampered_and_foreign_tokens() {
        let key = Key::generate().unwrap();
        let other = Key::generate().unwrap();
        let token = key.sign(&json!({"sub": "x"})).unwrap();
        for _ in 0..2 {
            assert_eq!(key.verify::<Value>(&token).unwrap(), json!({"sub": "x"}));
        }
        assert!(other.verify::<Value>(&token).is_none());
        let parts: Vec<&str> = token.split('.').collect();
        let none = URL_SAFE_NO_PAD.encode(json!({"alg": "none", "kid": key.id}).to_string());
        let claims = URL_SAFE_NO_PAD.encode(json!({"sub": "y"}).to_string());
        for forged in [
            format!("{none}.{}.", parts[1]),
            format!("{none}.{}.{}", parts[1], parts[2]),
            format!("{}.{claims}.{}", parts[0], parts[2]),
            format!("{}.{}.{}", parts[0], parts[1], &parts[2][..20]),
            format!("{token}.x"),
            "x".repeat(TOKEN_BYTES + 1),
            String::new(),
            "..".into(),
        ] {
            assert!(key.verify::<Value>(&forged).is_none(), "{forged}");
        }
    }

    #[test]
    fn jwk_has_both_coordinates() {
        let jwk = Key::generate().unwrap().jwk();
        for coordinate in ["x", "y"] {
            let text = jwk[coordinate].as_str().unwrap();
            assert_eq!(URL_SAFE_NO_PAD.decode(text).unwrap().len(), COORDINATE);
        }
    }
}
